//! The node builder.

mod actors;
mod join;
mod settings;
mod tasks;

use std::{collections::BTreeSet, mem::take, path::PathBuf, sync::Arc, time::Duration};

use duractor_journal::{
    Env, Journal, Member, ShardId, Transport, encryption::Keyring, id::MAX_SHARDS,
};
use duractor_snapshot::SnapshotStore;
use futures_util::{FutureExt, future::BoxFuture};
use tokio::runtime::Handle;

use self::join::{ClusterSetup, wait_ready};
use super::{
    Node,
    assemble::{assemble, expect_parent, stores},
    storage::Storage,
};
use crate::{
    cluster::{
        Cluster, ClusterError,
        data_dir::database,
        model::load::Load,
        restoring::{IfEmpty, Restorer, restore_if_empty},
    },
    config::{Config, TenantsSection},
    entity::{event_sourced::EventSourced, system_state::is_reserved, trace::Tracer},
    runtime::{
        error::NodeError,
        kind::{self, Kind},
        node_context::{Capacity, NodeContext, Releases, Status, Time},
        service::{Declarations, Service, Services, Startup},
    },
    services,
    sharding::{
        router::Router,
        snapshot_replication::{SnapshotReplicator, Voters},
    },
    support::{handover::Handover, task::or_undo},
};

impl Node {
    /// Creates a builder for a node that stores its files in `dir`, which is created if necessary.
    /// For a standalone node, the parent of an absolute path must exist, because a missing one
    /// suggests a volume that is not mounted.
    pub fn builder(dir: impl Into<PathBuf>) -> NodeBuilder {
        NodeBuilder {
            dir: dir.into(),
            env: Env::production(),
            journal: None,
            snapshots: None,
            replicas: None,
            router: None,
            cluster: None,
            cluster_setup: None,
            if_empty: IfEmpty::default(),
            shards: None,
            storage: Storage::default(),
            recoveries: 50,
            max_open: 1 << 18,
            shutdown_timeout: Duration::from_secs(30),
            quiet: false,
            declared: Declarations::default(),
            services: services::all(),
            tenants: None,
            memory_limit: None,
            tracer: None,
        }
    }
}

/// A builder for a node. Create it with [`Node::builder`], and finish it with
/// [`start`](NodeBuilder::start).
#[must_use = "a node does not run until `start` is called"]
pub struct NodeBuilder {
    dir: PathBuf,
    env: Env,
    journal: Option<Arc<dyn Journal>>,
    snapshots: Option<Arc<dyn SnapshotStore>>,
    replicas: Option<(Arc<dyn Transport>, Voters)>,
    router: Option<Arc<Router>>,
    cluster: Option<Cluster>,
    /// The cluster to start and shut down together with the node.
    cluster_setup: Option<ClusterSetup>,
    if_empty: IfEmpty,
    shards: Option<u16>,
    storage: Storage,
    recoveries: usize,
    max_open: u64,
    shutdown_timeout: Duration,
    /// Whether background work is disabled, for a node that only inspects entities.
    quiet: bool,
    declared: Declarations,
    /// The services, which hold their own settings.
    pub(crate) services: Services,
    tenants: Option<TenantsSection>,
    memory_limit: Option<u64>,
    tracer: Option<Arc<dyn Tracer>>,
}

/// Returns the cause of a failed start, which may be that the cluster has stopped the log.
fn explain(error: NodeError, cluster: Option<&Cluster>) -> NodeError {
    cluster.and_then(Cluster::outdated).map_or(error, NodeError::Cluster)
}

impl NodeBuilder {
    /// Registers a kind of entity.
    pub fn register<E: EventSourced>(self, entity: E) -> Self {
        self.register_arc(Arc::new(entity))
    }

    pub(crate) fn quiet(self) -> Self {
        Self { quiet: true, ..self }
    }

    pub(crate) fn register_arc<E: EventSourced>(mut self, entity: Arc<E>) -> Self {
        self.declared.add_kind(Kind::new(entity));
        self
    }

    /// Connects commands to the application's traces. See [`Tracer`].
    pub fn tracer(self, tracer: impl Tracer) -> Self {
        Self { tracer: Some(Arc::new(tracer)), ..self }
    }

    /// Sets the injectable dependencies: the clock, entropy and file system. Defaults to the real
    /// ones.
    pub fn env(self, env: Env) -> Self {
        Self { env, ..self }
    }

    /// Encrypts the node's data directory with these keys, instead of any that are configured.
    /// Existing data is rewritten in the background.
    ///
    /// It does not affect a [journal](Self::journal) or [snapshot store](Self::snapshots) that you
    /// have opened yourself. A [cluster](Self::cluster) that is already running takes its keys from
    /// its configuration.
    pub fn encryption(mut self, keyring: Keyring) -> Self {
        self.storage.encryption.set_keyring(keyring);
        self
    }

    /// Applies a configuration's `encryption`, `erasure`, `log`, `runtime`, `scrub`, `site` and
    /// `tenants` settings to a standalone node. A cluster node takes them from its cluster's
    /// configuration.
    pub fn storage(mut self, config: &Config) -> Self {
        self.storage.configure(config);
        self.tenants.get_or_insert_with(|| config.tenants.clone());
        self.memory_limit.get_or_insert(config.runtime.memory_bytes);
        self.services.0.iter_mut().for_each(|service| service.configure(config));
        self
    }

    /// Sets the rate limits of [tenants](crate::tenant::Tenant). Defaults to the `tenants.*` keys of the
    /// configuration, or to no limits.
    pub fn tenant_limits(self, limits: TenantsSection) -> Self {
        Self { tenants: Some(limits), ..self }
    }

    /// Sets the journal. Defaults to a `LogJournal` in the subdirectory `log` of the node's data
    /// directory, so a wrapper must open that one, and keep its
    /// [`storage_id`](duractor_journal::Parts::storage_id), to use the node's data.
    ///
    /// A node from [`Node::clustered`] fails to start with this; give it a
    /// [`backend`](Self::backend) instead.
    pub fn journal(self, journal: Arc<dyn Journal>) -> Self {
        Self { journal: Some(journal), ..self }
    }

    /// Sets the snapshot store. Defaults to one in the node's data directory.
    pub fn snapshots(self, snapshots: Arc<dyn SnapshotStore>) -> Self {
        Self { snapshots: Some(snapshots), ..self }
    }

    /// Declares that the journal is replicated. `transport` reaches the other nodes, and `voters`
    /// returns the current voters of a shard's group.
    ///
    /// Snapshots are then replicated to the voters, and events are deleted only once a quorum no
    /// longer needs them. Without this call, the node assumes that it is the only one.
    pub fn replicas(
        self,
        transport: Arc<dyn Transport>,
        voters: impl Fn(ShardId) -> BTreeSet<Member> + Send + Sync + 'static,
    ) -> Self {
        let voters = move |shard| (voters(shard), false);
        Self { replicas: Some((transport, Arc::new(voters))), ..self }
    }

    /// Makes the node part of a cluster. It uses the cluster's journal and replicates snapshots to
    /// the other nodes.
    ///
    /// The node's directory must be the cluster's `node.data_dir`. Shut down the cluster after the
    /// node.
    pub fn cluster(self, cluster: &Cluster) -> Self {
        let groups = cluster.groups();
        let voters = move |shard| {
            let group = groups.group(shard);
            (group.voters, group.changing)
        };
        Self {
            cluster: Some(cluster.clone()),
            journal: Some(cluster.journal()),
            replicas: Some((cluster.transport(), Arc::new(voters))),
            ..self
        }
    }

    /// Runs a restorer at startup if the node would otherwise begin without data: its directory is
    /// empty or holds an unfinished restore, and it is standalone, bootstraps a cluster, or forms
    /// one under `cluster.bootstrap_expect`. Nothing is restored if the node has data or finds a
    /// running cluster. The start fails if the restorer does. With `journal.url`, it runs if the
    /// database has no cluster. One that is a [check](Restorer::backup_check) does not replace a
    /// restorer, and runs if that finds nothing.
    ///
    /// This has no effect together with [`journal`](Self::journal) or [`cluster`](Self::cluster).
    /// Pass the restorer to [`Cluster::start_or_restore`] instead.
    pub fn restore_if_empty(self, restorer: Arc<dyn Restorer>) -> Self {
        Self { if_empty: self.if_empty.with(restorer), ..self }
    }

    /// Sets the number of shards, from 1 to 1,024. It is fixed when the data directory is first used,
    /// and a restored directory keeps its own. Defaults to the directory's number, or 1 in a new one.
    pub fn shards(self, shards: u16) -> Self {
        Self { shards: Some(shards.clamp(1, MAX_SHARDS)), ..self }
    }

    /// Sets the maximum number of entities that recover concurrently. Defaults to 50.
    ///
    /// Other entities wait for as long as one of their callers has half of the kind's
    /// [`ask_timeout`](crate::EntitySettings::ask_timeout) left. After that, their commands are
    /// rejected with [`AskError::Unavailable`](crate::AskError::Unavailable). The framework's own
    /// entities do not wait.
    pub fn max_concurrent_recoveries(self, recoveries: usize) -> Self {
        Self { recoveries, ..self }
    }

    /// Sets the maximum number of accepted commands on the node that are awaiting a reply. Further
    /// commands are rejected with [`AskError::NodeBusy`](crate::AskError::NodeBusy). Defaults to
    /// 262,144.
    ///
    /// The framework's own entities, such as those behind locks, are exempt and are limited only by
    /// their mailboxes.
    pub fn max_pending_commands(self, commands: u64) -> Self {
        Self { max_open: commands, ..self }
    }

    /// Sets the resident memory in bytes that the process may use. Defaults to
    /// `runtime.memory_bytes`, and 0 is the limit of its container or machine. Works only on Linux.
    ///
    /// While the memory grows above 80% of the limit, the node passivates idle entities early. While
    /// it grows above 90%, the node rejects callers' commands with
    /// [`AskError::NodeBusy`](crate::AskError::NodeBusy).
    pub fn memory_limit(self, bytes: u64) -> Self {
        Self { memory_limit: Some(bytes), ..self }
    }

    /// Sets how long [`Node::shutdown`] waits: first for running attempts of activities, then for
    /// singletons, and then for accepted commands. Each of the first two steps gets at most half of
    /// the time that remains. Defaults to 30 seconds.
    pub fn shutdown_timeout(self, shutdown_timeout: Duration) -> Self {
        Self { shutdown_timeout, ..self }
    }

    /// Starts the node: opens the data directory, claims the shards that this node leads, and
    /// starts accepting commands for them. A single node leads all shards.
    ///
    /// In a cluster, this may take up to 90 seconds. After that, it either fails or continues
    /// without the shards that have no leader. A joining node keeps waiting for as long as it is
    /// receiving a copy of shard 0.
    ///
    /// If the future is dropped, a background task shuts the node down, and then the data directory
    /// and the port are free again. A node that was nearly up may run for a moment first.
    ///
    /// # Errors
    ///
    /// Returns a [`NodeError`] if the registered kinds or tasks are invalid, a type has changed in a
    /// way that would misread stored data, the data directory cannot be opened, or the cluster cannot
    /// be started. Also fails if the process's environment sets `encryption.*`, `journal.url` or
    /// `site.name`, and the node has not been given that setting.
    pub async fn start(self) -> Result<Node, NodeError> {
        self.boxed_start().await
    }

    /// Boxes the startup future in a plain function, so that it is compiled once in this crate. The
    /// body of an `async fn` is compiled again in every crate that awaits it.
    #[inline(never)]
    fn boxed_start(self) -> BoxFuture<'static, Result<Node, NodeError>> {
        self.run().boxed()
    }

    async fn run(mut self) -> Result<Node, NodeError> {
        if let Some(kind) = self.declared.kinds.iter().map(Kind::name).find(|it| is_reserved(it)) {
            return Err(NodeError::ReservedKind { kind });
        }
        self.services.0.iter().for_each(|service| service.declare(&mut self.declared));
        // Validate before anything is written.
        let ranges = self.storage.config.as_ref().map_or(Ok(()), Config::check_ranges);
        ranges.map_err(ClusterError::from)?;
        self.check_storage()?;
        self.check_environment()?;
        kind::check_all(&self.declared.kinds)?;
        self.services.0.iter_mut().try_for_each(|service| service.check(&self.declared))?;
        let Some(mut cluster_setup) = self.cluster_setup.take() else {
            if self.journal.is_none() {
                expect_parent(&self.dir, &self.env).await?;
                database::expect_unused(&self.dir, &self.env).await?;
                let restored = restore_if_empty(&self.dir, &self.env, &self.if_empty);
                self.shards = restored.await?.or(self.shards);
            }
            let cluster = self.cluster.clone();
            let started = self.listen().begin().await;
            return started.map_err(|error| explain(error, cluster.as_ref()));
        };
        cluster_setup.inherit_keys(&self.storage.encryption);
        cluster_setup.config.node.version = self.ranked_version(&cluster_setup.config.node.version);
        let cluster =
            cluster_setup.join(self.env.clone(), std::mem::take(&mut self.if_empty)).await?;
        let builder = self.cluster(&cluster).listen();
        let started = match wait_ready(&cluster).await {
            Ok(()) => cluster.or_shut_down(builder.begin()).await,
            Err(error) => Err(error.into()),
        };
        let started = started.map_err(|error| explain(error, Some(&cluster)));
        if started.is_err() {
            cluster.shutdown().await;
        }
        started.map(|node| Node { owns_cluster: true, ..node })
    }

    /// Starts listening for commands from other nodes, to reply that this node does not run their
    /// entities yet. A command that arrives without a listener is lost, and its caller waits for
    /// its whole timeout.
    fn listen(mut self) -> Self {
        if let (None, Some((transport, _)), Some(journal)) =
            (&self.router, &self.replicas, &self.journal)
        {
            let clients = self.declared.client_commands.clone();
            self.router =
                Some(Router::start(transport.clone(), journal.shard_map(), clients, &self.env));
        }
        self
    }

    async fn begin(self) -> Result<Node, NodeError> {
        or_undo(self.open().boxed(), |node| async move { node.shutdown().await }.boxed()).await
    }

    async fn open(mut self) -> Result<Node, NodeError> {
        let keyring = self.storage.keyring(self.cluster.as_ref(), &self.env).await?;
        let mut log = self.storage.log(&self.dir, keyring.clone());
        if self.journal.is_none() {
            log.shards = super::storage::shards(self.shards, &log, &self.env).await?;
        }
        let database = self.cluster.as_ref().and_then(Cluster::shared_storage);
        let snapshots = self.snapshots.or(database.map(|it| it.snapshots.clone()));
        let configured = self.cluster.as_ref().map(|it| it.config().runtime.memory_bytes);
        let memory_limit = self.memory_limit.or(configured).filter(|limit| *limit > 0);
        let place = (&*self.dir, self.replicas.is_none());
        let (journal, snapshots, stamp) =
            stores(self.journal, snapshots, place, &self.env, (log, memory_limit)).await?;
        self.services.0.extend(stamp.map(|stamp| Box::new(stamp) as Box<dyn Service>));
        let transport = self.replicas.as_ref().map(|(transport, _)| transport.clone());
        let (replicator, router, listening) = match self.replicas {
            None => (None, None, None),
            // Every node reads the same snapshots.
            Some(_) if database.is_some() => (None, self.router, None),
            Some((transport, voters)) => {
                let clients = take(&mut self.declared.client_commands);
                let start =
                    || Router::start(transport.clone(), journal.shard_map(), clients, &self.env);
                let router = self.router.unwrap_or_else(start);
                let (replicas, task) = SnapshotReplicator::start(
                    transport,
                    voters,
                    journal.clone(),
                    snapshots.clone(),
                    &self.env,
                );
                (Some(replicas), Some(router), Some(task))
            }
        };
        let admission = self.declared.admission.take().expect("a service declares the admission");
        let capacity = Capacity::new(self.recoveries, self.max_open);
        let configured = self.cluster.as_ref().map(|cluster| &cluster.config().tenants);
        if let Some(limits) = self.tenants.as_ref().or(configured) {
            capacity.tenant_limiter.configure(limits);
        }
        capacity.memory.set_limit(memory_limit.unwrap_or(0));
        let shared = Arc::new(NodeContext {
            time: Time::new(&self.env),
            env: self.env,
            runtime: Handle::current(),
            journal: journal.clone(),
            map: journal.shard_map(),
            snapshots: snapshots.clone(),
            replicator,
            router,
            limits: journal.limits(),
            keyring,
            feeds: Arc::default(),
            write_gate: Default::default(),
            commits: Handover::new(Handle::current(), |job: Box<dyn FnOnce() + Send>| job()),
            lineage: Default::default(),
            mirror: self.cluster.as_ref().map(Cluster::mirror).unwrap_or_default(),
            admission,
            states: take(&mut self.declared.states),
            load: Arc::new(Load::new(journal.shard_map())),
            tracer: self.tracer,
            capacity,
            releases: Releases::new(),
            observed: Default::default(),
            status: Status::default(),
            entities: Default::default(),
            node: Default::default(),
        });
        let startup = Startup {
            shared,
            cluster: self.cluster,
            transport,
            dir: self.dir,
            quiet: self.quiet,
            shapes: take(&mut self.declared.shapes),
            catalog: Default::default(),
            tasks: listening.into_iter().collect(),
        };
        let started = assemble(startup, self.declared, self.services, self.shutdown_timeout).await;
        if started.is_err() {
            // Release the data directory, so that the start can be retried.
            journal.shutdown().await;
            snapshots.shutdown().await;
        }
        started
    }
}
