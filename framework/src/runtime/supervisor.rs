//! The supervision tree: the node's root actor, the entities' supervisor, and their actors.
//!
//! The supervisor spawns the entities' actors and is notified when they stop. The root actor sweeps
//! for idle entities, and stops the node if its journal fails.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use ractor::{Actor, ActorId, ActorProcessingErr, ActorRef, SupervisionEvent};

use crate::{
    runtime::{
        error::NodeError,
        metrics::Metrics,
        node_context::{DynRegistry, NodeContext, Spawn, Supervised},
        watchdog::WatchdogWorker,
    },
    support::task::{AbortOnDrop, spawn},
};

/// The metrics interval. Slightly under a second, so that each sweep of an idle node publishes.
const METRICS_INTERVAL_MS: u64 = 900;

/// The supervisor that spawns the entities' actors, and restarts an entity whose actor fails.
struct EntitySupervisor;

/// The actors by id. Used for lookups only, never iterated.
type Children = HashMap<ActorId, Arc<dyn Supervised>>;

#[ractor::actor(message = Spawn, state = Children)]
impl EntitySupervisor {
    async fn pre_start(&self, _: ActorRef<Spawn>, (): ()) -> Result<Children, ActorProcessingErr> {
        Ok(HashMap::new())
    }

    async fn handle(
        &self,
        myself: ActorRef<Spawn>,
        Spawn(child): Spawn,
        children: &mut Children,
    ) -> Result<(), ActorProcessingErr> {
        if let Some(actor) = child.clone().spawn(myself.get_cell()).await {
            children.insert(actor, child);
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        _: ActorRef<Spawn>,
        event: SupervisionEvent,
        children: &mut Children,
    ) -> Result<(), ActorProcessingErr> {
        let (actor, failure) = match event {
            SupervisionEvent::ActorFailed(actor, error) => (actor, error.to_string()),
            SupervisionEvent::ActorTerminated(actor, _, reason) => {
                (actor, reason.unwrap_or_else(|| "the actor was stopped".to_owned()))
            }
            _ => return Ok(()),
        };
        if let Some(child) = children.remove(&actor.get_id()) {
            child.ended(&failure);
        }
        Ok(())
    }
}

/// A message to the node's root actor.
pub(crate) enum RootMessage {
    /// Passivate idle entities.
    Sweep,
    /// The journal has failed.
    Failed,
    /// Keep this task running for as long as the root actor lives.
    Keep(AbortOnDrop),
}

// Local only: never sent to another node.
impl ractor::Message for RootMessage {}

/// A reference to the node's root actor.
pub(crate) type Root = ActorRef<RootMessage>;

struct RootActor {
    shared: Arc<NodeContext>,
    kinds: Arc<Vec<Arc<dyn DynRegistry>>>,
    metrics: Arc<Metrics>,
    /// When metrics are next published.
    next_publish_ms: AtomicU64,
    _watchdog: WatchdogWorker,
}

// The state holds the background tasks, such as the one that waits for the node to fail.
#[ractor::actor(message = RootMessage, state = Vec<AbortOnDrop>, arguments = Duration)]
impl RootActor {
    async fn pre_start(
        &self,
        myself: Root,
        sweep: Duration,
    ) -> Result<Vec<AbortOnDrop>, ActorProcessingErr> {
        let shared = self.shared.clone();
        let watcher = myself.clone();
        let watching = spawn(Box::pin(async move {
            shared.status.failing.notified().await;
            // This fails only if the node is already down.
            let _ = watcher.cast(RootMessage::Failed);
        }));
        let shared = self.shared.clone();
        let sweeping = spawn(Box::pin(async move {
            loop {
                tokio::time::sleep(sweep.max(shared.time.polling_pause())).await;
                let _ = myself.cast(RootMessage::Sweep);
            }
        }));
        Ok(vec![AbortOnDrop::new(&watching), AbortOnDrop::new(&sweeping)])
    }

    async fn handle(
        &self,
        _: Root,
        message: RootMessage,
        tasks: &mut Vec<AbortOnDrop>,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            RootMessage::Sweep => {
                let now = self.shared.time.millis(tokio::time::Instant::now());
                self.shared.check_memory();
                self.kinds.iter().for_each(|kind| kind.sweep(now));
                self.shared.time.clock_watch.check(&*self.shared.env.clock);
                // With short idle timeouts, sweeps run many times per second.
                if now >= self.next_publish_ms.load(Relaxed) {
                    self.next_publish_ms.store(now + METRICS_INTERVAL_MS, Relaxed);
                    self.metrics.publish();
                }
            }
            RootMessage::Failed => self.kinds.iter().for_each(|kind| kind.close_all(true)),
            RootMessage::Keep(task) => tasks.push(task),
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        _: Root,
        event: SupervisionEvent,
        _: &mut Vec<AbortOnDrop>,
    ) -> Result<(), ActorProcessingErr> {
        if let SupervisionEvent::ActorFailed(_, error) = event {
            self.shared.fail(&format!("the entities' supervisor failed: {error}"));
        }
        Ok(())
    }
}

/// Starts the node's root actor.
pub(crate) async fn start_root(
    shared: Arc<NodeContext>,
    kinds: Arc<Vec<Arc<dyn DynRegistry>>>,
    metrics: Arc<Metrics>,
    sweep: Duration,
) -> Result<Root, NodeError> {
    let _watchdog = shared.observed.watchdog.start(&shared.env);
    let actor = RootActor { shared, kinds, metrics, next_publish_ms: AtomicU64::new(0), _watchdog };
    let (root, _) = Actor::spawn(None, actor, sweep).await.map_err(spawn_error)?;
    Ok(root)
}

/// Keeps a task running for as long as the root actor lives.
pub(crate) fn keep(root: &Root, task: AbortOnDrop) -> Result<(), NodeError> {
    root.cast(RootMessage::Keep(task)).map_err(actor_error)
}

/// Starts the entities' supervisor under the root actor.
pub(crate) async fn start_supervisor(root: &Root) -> Result<ActorRef<Spawn>, NodeError> {
    let spawned = Actor::spawn_linked(None, EntitySupervisor, (), root.get_cell()).await;
    Ok(spawned.map_err(spawn_error)?.0)
}

fn spawn_error(error: ractor::SpawnErr) -> NodeError {
    actor_error(duractor_journal::spawn::spawn_failure(&error))
}

fn actor_error(error: impl std::fmt::Display) -> NodeError {
    NodeError::Actor { reason: error.to_string() }
}
