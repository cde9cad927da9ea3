//! Node assembly: opens the stores, and starts the supervisor, the root actor, the ownership
//! watcher and the services.

use std::{
    any::TypeId, collections::HashMap, future::pending, io::ErrorKind, path::Path, sync::Arc,
    time::Duration,
};

use duractor_journal::{
    Env, Journal, JournalError, LogConfig, LogJournal, ShardId, encryption::Keyring,
};
use duractor_snapshot::{RedbSnapshots, SnapshotOptions, SnapshotStore};
use futures_util::future::join;

use super::{
    Node,
    events::EventSource,
    parts::Lifecycle,
    stamp::{self, Stamp},
};
use crate::{
    cluster::{HandoffHooks, SNAPSHOTS},
    entity::{context::Kinds, erased::erase},
    runtime::{
        error::NodeError,
        handoff::Hooks,
        inbound::CommandDispatcher,
        mailbox::EntityRegistry,
        metrics::Metrics,
        node_context::{DynRegistry, Entities, NodeContext, Shards},
        ownership_watcher::OwnershipWatcher,
        service::{Declarations, Services, Startup},
        supervisor::{Root, keep, start_root, start_supervisor},
        wakeups::{WakeupIndex, Wakeups, empty_index_epoch, run_wakeups},
    },
    sharding::router::Host,
    support::task::{AbortOnDrop, spawn},
};

/// The interval between sweeps for idle entities. It is reduced if an idle timeout is short.
const IDLE_SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Checks that the parent of an absolute data directory exists. A standalone node has no peer that
/// would notice if it started empty beside its volume.
pub(super) async fn expect_parent(dir: &Path, env: &Env) -> Result<(), JournalError> {
    let Some(parent) = dir.parent().filter(|_| dir.is_absolute()) else { return Ok(()) };
    let (disk, path) = (env.disk.clone(), parent.to_owned());
    match env.offload(move || disk.list(&path)).await {
        Some(Err(error)) if error.kind() == ErrorKind::NotFound => {
            let message = format!(
                "{} does not exist; mount its volume or, to start without data, create it",
                parent.display()
            );
            Err(JournalError::Io { doing: "creating", path: dir.to_owned(), message })
        }
        // Opening the log reports any other error.
        _ => Ok(()),
    }
}

/// Opens the stores that the application did not provide. Returns a stamp if a standalone node has
/// opened the snapshot store, and its journal has an id.
pub(super) async fn stores(
    journal: Option<Arc<dyn Journal>>,
    snapshots: Option<Arc<dyn SnapshotStore>>,
    (dir, is_standalone): (&Path, bool),
    env: &Env,
    (config, memory_limit): (LogConfig, Option<u64>),
) -> Result<(Arc<dyn Journal>, Arc<dyn SnapshotStore>, Option<Stamp>), NodeError> {
    tracing::debug!(dir = %dir.display(), "opening");
    let keyring = config.keyring.clone();
    if journal.is_none() && keyring.is_some() {
        // Otherwise the snapshot store could be encrypted with a key that the log then rejects.
        let (log, disk) = (config.clone(), env.disk.clone());
        env.offload(move || log.check_keys(&*disk)).await.transpose()?;
    }
    let is_stamped = is_standalone && snapshots.is_none();
    let is_new = is_stamped && stamp::is_missing(dir, env).await;
    let open_journal = async {
        match journal {
            Some(journal) => Ok(journal),
            None => Ok(LogJournal::open(config, env.clone()).await? as Arc<dyn Journal>),
        }
    };
    let open_snapshots = async {
        let path = dir.join(SNAPSHOTS);
        let limit = memory_limit.or_else(|| Some(env.offload.memory()?.limit));
        let cache_bytes = limit.map_or(u64::MAX, |it| it / 32).clamp(4 << 20, 16 << 20) as usize;
        let options = SnapshotOptions { cache_bytes, ..SnapshotOptions::default() };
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
        (Ok(journal), Ok(snapshots)) if !is_stamped => Ok((journal, snapshots, None)),
        (Ok(journal), Ok(snapshots)) => {
            let stamp = Stamp::check(&*journal, snapshots.clone(), (dir, is_new), env).await;
            if stamp.is_err() {
                journal.shutdown().await;
            }
            Ok((journal, snapshots, stamp?))
        }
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

/// Starts the actors and the services on the open stores, and claims the shards that this node
/// leads.
pub(super) async fn assemble(
    mut startup: Startup,
    declared: Declarations,
    mut services: Services,
    shutdown_timeout: Duration,
) -> Result<Node, NodeError> {
    services.0.iter_mut().for_each(|service| service.attach(&startup));
    for service in &mut services.0 {
        service.prepare(&mut startup).await?;
    }
    let shared = startup.shared.clone();
    let cluster = startup.cluster.clone();
    let mut kinds: Kinds = HashMap::new();
    let mut all: Vec<Arc<dyn DynRegistry>> = Vec::new();
    let mut sweep = IDLE_SWEEP_INTERVAL;
    let registry = |entity| EntityRegistry::new(entity, shared.clone(), &startup.catalog);
    let wakeup_index = registry(erase(Arc::new(WakeupIndex)));
    kinds.insert(TypeId::of::<WakeupIndex>(), wakeup_index.clone());
    all.push(wakeup_index.clone());
    for kind in declared.kinds {
        let registry = registry(kind.entity);
        sweep = sweep.min(registry.settings().idle_timeout / 4).max(Duration::from_millis(10));
        kinds.insert(kind.id, registry.clone());
        all.push(registry);
    }
    let kinds = Arc::new(kinds);
    let all = Arc::new(all);
    let wakeups = Wakeups::new(&shared, &wakeup_index, &all);
    let dispatcher =
        CommandDispatcher { shared: Arc::downgrade(&shared), handlers: declared.handlers };
    let host: Arc<dyn Host> = Arc::new(dispatcher);
    let metrics =
        Arc::new(Metrics::new(shared.clone(), all.clone(), cluster.clone(), declared.metrics));
    let root = start_root(shared.clone(), all.clone(), metrics.clone(), sweep).await?;
    let follow = async {
        let (shards, messages) = Shards::new();
        let hooks: Arc<dyn HandoffHooks> = Arc::new(Hooks::new(&shared, declared.split));
        let entities = Entities {
            kinds: Arc::downgrade(&kinds),
            all_kinds: Arc::downgrade(&all),
            host: host.clone(),
            wakeups: (!startup.quiet).then(|| wakeups.clone() as _),
            supervisor: start_supervisor(&root).await?,
            shards,
            _handoff_hooks: hooks.clone(),
        };
        shared.entities.get_or_init(|| entities);
        // Register the hooks before starting anything that must stop when its shard moves to
        // another node.
        if let Some(cluster) = &cluster {
            cluster.measure(Arc::downgrade(&shared.load));
            cluster.install_hooks(Arc::downgrade(&hooks));
        }
        shared.journal.enable_early_elections();
        Ok(OwnershipWatcher::start(shared.clone(), all.clone(), messages).await?)
    };
    let watcher = match follow.await {
        Ok(watcher) => watcher,
        Err(error) => {
            let _ = root.stop_and_wait(None, None).await;
            shared.status.failing.notify_one();
            return Err(error);
        }
    };
    if let Some(router) = &shared.router {
        router.host(host);
    }
    let watcher_task = AbortOnDrop::new(&spawn(Box::pin(watcher.run())));
    let follow_keys =
        |keyring: &Keyring| spawn(Box::pin(keyring.clone().follow(shared.env.clone())));
    let key_task = shared.keyring.as_ref().map(|keyring| AbortOnDrop::new(&follow_keys(keyring)));
    for task in std::iter::once(watcher_task).chain(startup.tasks.drain(..)).chain(key_task) {
        keep(&root, task)?;
    }
    if !startup.quiet {
        start_wakeups(&shared, wakeups, &root).await?;
    }
    tracing::info!(shards = shared.journal.shards(), kinds = all.len(), "the node is up");
    let lifecycle = Arc::<Lifecycle>::default();
    let events = EventSource::new(shared.clone(), cluster.clone(), lifecycle.clone());
    let started = start_services(&mut services, &startup, &root).await;
    let node = Node {
        shared,
        dir: startup.dir.into(),
        kinds,
        all,
        metrics,
        root,
        cluster,
        owns_cluster: false,
        shutdown_timeout,
        services: Arc::new(services),
        lifecycle,
        events,
        scope: None,
    };
    let started = started.and_then(|()| Running::keep(node.clone()));
    if started.is_err() {
        node.kill().await;
    }
    started.map(|()| node)
}

/// The root actor's own handle of its node. The node's kinds and services live as long as it runs,
/// whichever handles the application keeps.
pub(super) struct Running(pub(super) Node);

impl Running {
    fn keep(node: Node) -> Result<(), NodeError> {
        let (root, running) = (node.root.clone(), Arc::new(Self(node)));
        // This is set only here.
        let _ = running.0.shared.node.set(Arc::downgrade(&running) as _);
        let hold = async move {
            let _running = running;
            pending::<()>().await;
        };
        keep(&root, AbortOnDrop::new(&spawn(Box::pin(hold))))
    }
}

impl Drop for Running {
    /// Frees the entities if the runtime ends without a shutdown, which would have freed them.
    fn drop(&mut self) {
        if !self.0.shared.status.is_closing() {
            self.0.forget_all();
        }
    }
}

/// Starts the wakeup task of each shard, including the shards that splits will create.
async fn start_wakeups(
    shared: &Arc<NodeContext>,
    wakeups: Arc<Wakeups>,
    root: &Root,
) -> Result<(), NodeError> {
    let node = shared.clone();
    let of_node = wakeups.clone();
    let start = move |shard, empty_epoch| {
        let task = run_wakeups(node.clone(), of_node.clone(), shard, empty_epoch);
        AbortOnDrop::new(&spawn(Box::pin(task)))
    };
    let shards = shared.map.count();
    for shard in (0..shards).map(ShardId) {
        keep(root, start(shard, empty_index_epoch(shared, &wakeups, shard).await))?;
    }
    keep(root, shared.for_shards_after(shards, move |shard| start(shard, None)))
}

async fn start_services(
    services: &mut Services,
    startup: &Startup,
    root: &Root,
) -> Result<(), NodeError> {
    for service in &mut services.0 {
        service.start(startup, root).await?;
    }
    Ok(())
}
