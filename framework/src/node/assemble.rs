//! Node assembly: opens the stores, and starts the shard actors, the root actor and the ownership
//! watcher.

use std::{
    any::TypeId,
    collections::HashMap,
    path::Path,
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
    time::Duration,
};

use duractor_journal::{
    EntityId, Env, Journal, LogConfig, LogJournal, ShardId, encryption::Keyring, id::check_kind,
};
use duractor_snapshot::{RedbSnapshots, SnapshotOptions, SnapshotStore};
use futures_util::future::{BoxFuture, join};

use super::{Node, events::EventSource, parts::Lifecycle};
use crate::{
    cluster::{Cluster, HandoffHooks, SNAPSHOTS},
    codec::{Schema, SchemaError, check_schemas, command::Command, event::Event},
    entity::{
        context::Kinds,
        erased::erase,
        error::AskError,
        event_sourced::{CommandSet, EventSourced},
        system_state::is_reserved,
        txn::DoTogether,
    },
    runtime::wakeups::{AdoptWakeups, adopt_wakeups},
    runtime::{
        all_voters,
        error::NodeError,
        handoff::Entities,
        mailbox::EntityRegistry,
        metrics::Metrics,
        moved_shards,
        node_context::{DynRegistry, NodeContext, Shard},
        ownership_watcher::{AllKinds, OwnershipWatcher},
        remote_inspect,
        supervisor::{Root, RootMessage, actor_error, start_root, start_shard},
        wakeups::{WakeupIndex, Wakeups, empty_index_epoch, run_wakeups},
    },
    services::{
        coordination::SessionOptions,
        erasure::{self, service::Erasures, wire::AskErasure},
        export,
        inspect::{self, InspectShard},
        leader::Leader,
        projection::{self, Retention, wire::AskProjection},
        query::{
            self,
            keys::{self, Keys},
        },
        schemas,
        site::{
            self, AskSite,
            stale_read::{self, StaleRead},
        },
        transaction::{self, remote::Transact, single_shard},
    },
    sharding::router::{Host, InboundCommand},
    support::task::{AbortOnDrop, in_background},
};

/// The interval between sweeps for idle entities. It is reduced if an idle timeout is short.
const IDLE_SWEEP_INTERVAL: Duration = Duration::from_secs(1);

pub(super) type Registration = Box<dyn FnOnce(&Arc<NodeContext>) -> Registered + Send + Sync>;

/// A registered kind, both for typed lookup and as a trait object for operations on all kinds.
pub(super) struct Registered {
    pub(super) typed: Arc<dyn std::any::Any + Send + Sync>,
    pub(super) any: Arc<dyn DynRegistry>,
    pub(super) idle_timeout: Duration,
}

pub(super) struct Entry {
    pub(super) kind: &'static str,
    pub(super) id: TypeId,
    pub(super) retention: Retention,
    pub(super) multi_site: bool,
    /// Whether its events are deleted although other sites would need them.
    pub(super) loses_history: bool,
    pub(super) check: fn() -> Result<(), NodeError>,
    pub(super) register: Registration,
}

/// Opens the stores that the application did not provide.
pub(super) async fn stores(
    journal: Option<Arc<dyn Journal>>,
    snapshots: Option<Arc<dyn SnapshotStore>>,
    dir: &Path,
    env: &Env,
    config: LogConfig,
) -> Result<(Arc<dyn Journal>, Arc<dyn SnapshotStore>), NodeError> {
    tracing::debug!(dir = %dir.display(), "opening");
    let keyring = config.keyring.clone();
    if journal.is_none() && keyring.is_some() {
        // Otherwise the snapshot store could be encrypted with a key that the log then rejects.
        let (log, disk) = (config.clone(), env.disk.clone());
        env.offload(move || log.check_keys(&*disk)).await.transpose()?;
    }
    let open_journal = async {
        match journal {
            Some(journal) => Ok(journal),
            None => Ok(LogJournal::open(config, env.clone()).await? as Arc<dyn Journal>),
        }
    };
    let open_snapshots = async {
        let (path, options) = (dir.join(SNAPSHOTS), SnapshotOptions::default());
        match snapshots {
            Some(snapshots) => Ok(snapshots),
            None => {
                let opened =
                    RedbSnapshots::open_with_keyring(path, options, keyring, env.clone()).await?;
                Ok(opened as Arc<dyn SnapshotStore>)
            }
        }
    };
    // Open both concurrently, because each reads much of its data from disk, especially after a
    // crash.
    match join(open_journal, open_snapshots).await {
        (Ok(journal), Ok(snapshots)) => Ok((journal, snapshots)),
        (Ok(journal), Err(error)) => {
            journal.shutdown().await;
            Err(error)
        }
        (Err(error), Ok(snapshots)) => {
            snapshots.shutdown().await;
            Err(error)
        }
        (Err(error), Err(_)) => Err(error),
    }
}

/// Starts the actors on the open stores, and claims the shards that this node leads.
pub(super) async fn assemble(
    shared: Arc<NodeContext>,
    entries: Vec<Entry>,
    (shutdown_timeout, session, leader): (Duration, SessionOptions, Leader),
    (cluster, tasks): (Option<Cluster>, Vec<AbortOnDrop>),
    quiet: bool,
) -> Result<Node, NodeError> {
    let mut kinds: Kinds = HashMap::new();
    let mut all: Vec<Arc<dyn DynRegistry>> = Vec::new();
    let mut sweep = IDLE_SWEEP_INTERVAL;
    let wakeup_index = EntityRegistry::new(erase(Arc::new(WakeupIndex)), shared.clone());
    kinds.insert(TypeId::of::<WakeupIndex>(), wakeup_index.clone());
    all.push(wakeup_index.clone());
    for entry in entries {
        let Registered { typed, any, idle_timeout } = (entry.register)(&shared);
        kinds.insert(entry.id, typed);
        all.push(any);
        sweep = sweep.min(idle_timeout / 4).max(Duration::from_millis(10));
    }
    let (kinds, all) = (Arc::new(kinds), Arc::new(all));
    let agendas = Wakeups::new(&shared, &wakeup_index, &all);
    // These are set only here.
    let _ = shared.kinds.set(Arc::downgrade(&kinds));
    let erasures = Erasures::new(&shared, &all, cluster.clone());
    let host: Arc<dyn Host> = Arc::new(CommandDispatcher {
        erasures: Arc::downgrade(&erasures),
        shared: Arc::downgrade(&shared),
        kinds: Arc::downgrade(&all),
    });
    let _ = shared.host.set(host.clone());
    let _ = shared.split_check.set(super::split::check(&erasures));
    if !quiet {
        let _ = shared.wakeups.set(agendas.clone());
    }
    let metrics = Arc::new(Metrics::new(shared.clone(), all.clone(), cluster.clone()));
    let root = start_root(shared.clone(), all.clone(), metrics.clone(), sweep).await?;
    // Register the hooks before starting anything that must stop when its shard moves to another
    // node.
    if let Some(cluster) = &cluster {
        occupy(cluster, &shared, &all);
    }
    let watcher = match follow(&shared, &root, &all).await {
        Ok(watcher) => watcher,
        Err(error) => {
            let _ = root.stop_and_wait(None, None).await;
            shared.failing.notify_one();
            return Err(error);
        }
    };
    if let Some(router) = &shared.router {
        router.host(host);
    }
    let watcher_task = AbortOnDrop::new(&tokio::spawn(watcher.run()));
    let follow_keys = |keyring: &Keyring| tokio::spawn(keyring.clone().follow(shared.env.clone()));
    let key_task = shared.keyring.get().map(|keyring| AbortOnDrop::new(&follow_keys(keyring)));
    for task in std::iter::once(watcher_task).chain(tasks).chain(key_task) {
        root.cast(RootMessage::Keep(task)).map_err(actor_error)?;
    }
    let shards = shared.map.count();
    for shard in (0..shards).filter(|_| !quiet).map(ShardId) {
        let nothing = empty_index_epoch(&shared, &agendas, shard).await;
        let wakeup_task = run_wakeups(shared.clone(), agendas.clone(), shard, nothing);
        let wakeup_task = tokio::spawn(wakeup_task);
        root.cast(RootMessage::Keep(AbortOnDrop::new(&wakeup_task))).map_err(actor_error)?;
    }
    if !quiet {
        let node = shared.clone();
        let start = move |shard| {
            AbortOnDrop::new(&tokio::spawn(run_wakeups(node.clone(), agendas.clone(), shard, None)))
        };
        root.cast(RootMessage::Keep(shared.for_shards_after(shards, start)))
            .map_err(actor_error)?;
        root.cast(RootMessage::Keep(erasure::task::start(erasures.clone())))
            .map_err(actor_error)?;
    }
    if let Some(cluster) = cluster.as_ref().filter(|_| !quiet) {
        let task = moved_shards::start(shared.clone(), cluster);
        root.cast(RootMessage::Keep(task)).map_err(actor_error)?;
    }
    tracing::info!(shards = shared.journal.shards(), kinds = all.len(), "the node is up");
    let (sessions, lifecycle) = (Arc::default(), Arc::<Lifecycle>::default());
    let events = EventSource::new(shared.clone(), cluster.clone(), lifecycle.clone());
    Ok(Node {
        shared,
        kinds,
        all,
        metrics,
        root,
        cluster,
        owns_cluster: false,
        shutdown_timeout,
        sessions,
        session,
        leader,
        lifecycle,
        events,
        erasures: Arc::downgrade(&erasures),
    })
}

/// Registers the hooks through which the cluster consults this node's entities before it changes a
/// group that this node leads.
fn occupy(cluster: &Cluster, shared: &Arc<NodeContext>, kinds: &AllKinds) {
    shared.level.store(cluster.state().common_level(), Relaxed);
    cluster.measure(Arc::downgrade(&shared.load));
    let hooks: Arc<dyn HandoffHooks> = Arc::new(Entities::new(shared, kinds));
    cluster.install_hooks(Arc::downgrade(&hooks));
    // This is set only here.
    let _ = shared.handoff_hooks.set(hooks);
}

/// The dispatcher of encoded commands, both from callers on other nodes and from the framework
/// itself.
struct CommandDispatcher {
    shared: Weak<NodeContext>,
    kinds: Weak<Vec<Arc<dyn DynRegistry>>>,
    erasures: Weak<Erasures>,
}

impl Host for CommandDispatcher {
    fn make_ready(&self, entities: Vec<EntityId>) -> BoxFuture<'static, ()> {
        let kinds = self.kinds.upgrade().unwrap_or_default();
        let ready = entities.into_iter().filter_map(move |id| {
            let kind = kinds.iter().find(|kind| kind.name() == id.kind())?;
            Some(kind.clone().preload(id))
        });
        // The most heavily used entities come first.
        Box::pin(in_background(ready))
    }

    fn inbound(&self, inbound: InboundCommand) {
        let (Some(shared), Some(kinds)) = (self.shared.upgrade(), self.kinds.upgrade()) else {
            return inbound.reply.send(Err(AskError::ShuttingDown));
        };
        if inbound.entity.kind() == schemas::store::KIND {
            return schemas::store::inbound(shared, inbound);
        }
        // Check ownership before decoding, because the shard's owner may run a release that knows
        // commands that this one does not.
        let shard = shared.map.of(&inbound.entity);
        if let Err(error) = shared.check_accepts(shard) {
            return inbound.reply.send(Err(error));
        }
        let Some(inbound) = super::split::check_address(&shared, inbound) else { return };
        if inbound.command == AdoptWakeups::NAME {
            return adopt_wakeups(shared, inbound);
        }
        if inbound.command == Transact::NAME {
            return transaction::remote::inbound(shared, inbound);
        }
        let admitted = match inbound.options.from_client {
            true => shared.admit_caller(&inbound.entity, 1),
            false => Ok(()),
        };
        if let Err(error) = admitted {
            return inbound.reply.send(Err(error));
        }
        if inbound.command == DoTogether::NAME {
            return single_shard::inbound(shared, self.kinds.clone(), inbound);
        }
        if inbound.command == InspectShard::NAME {
            return inspect::inbound(shared, inbound);
        }
        if inbound.command == AskErasure::NAME
            && let Some(erasures) = self.erasures.upgrade()
        {
            return erasure::request::inbound(erasures, inbound);
        }
        if inbound.command == export::Transfer::NAME {
            return export::inbound(shared, inbound);
        }
        if inbound.command == AskSite::NAME && !inbound.options.from_client {
            return site::inbound(shared, inbound);
        }
        if inbound.command == StaleRead::NAME {
            return stale_read::inbound(shared, inbound);
        }
        if inbound.command == AskProjection::NAME {
            return projection::owner::inbound(shared, inbound);
        }
        if query::owner::is_query(&inbound.command) {
            return query::owner::inbound(shared, inbound);
        }
        if inbound.command == Keys::NAME {
            return keys::arrived(shared, inbound);
        }
        match kinds.iter().find(|kind| kind.name() == inbound.entity.kind()) {
            Some(kind) if remote_inspect::is_known(&inbound.command) => {
                remote_inspect::inbound(shared, kind.clone(), inbound);
            }
            Some(kind) => kind.clone().inbound(all_voters::hold_reply(&shared, inbound)),
            None => {
                let (kind, command) = (inbound.entity.kind().to_owned(), inbound.command);
                inbound.reply.send(Err(AskError::UnknownCommand { kind, command }));
            }
        }
    }
}

/// Starts the shard actors, and claims the shards that this node leads.
async fn follow(
    shared: &Arc<NodeContext>,
    root: &Root,
    kinds: &AllKinds,
) -> Result<OwnershipWatcher, NodeError> {
    let mut shards = Vec::new();
    for shard in (0..shared.map.initial()).map(ShardId) {
        shards.push(Shard::new(shard, start_shard(root).await?));
    }
    // These are set only here.
    let _ = shared.shards.set(shards.into_iter().collect());
    shared.journal.enable_early_elections();
    Ok(OwnershipWatcher::start(shared.clone(), kinds.clone()).await?)
}

/// Validates the names of a kind, its events and its commands.
pub(super) fn check<E: EventSourced>() -> Result<(), NodeError> {
    check_names(E::KIND, E::Event::schemas(), &E::Commands::schemas())
}

fn check_names(
    kind: &'static str,
    events: &[Schema],
    commands: &[Schema],
) -> Result<(), NodeError> {
    check_kind(kind)?;
    let schemas = |what, error| NodeError::Schemas { kind, what, error };
    let check = |what, known: &[Schema]| {
        let taken = known.iter().find(|schema| is_reserved(schema.name));
        let taken = taken.map_or(Ok(()), |taken| Err(SchemaError::Reserved { name: taken.name }));
        taken.and_then(|()| check_schemas(known)).map_err(|error| schemas(what, error))
    };
    check("events", events)?;
    check("commands", commands)
}
