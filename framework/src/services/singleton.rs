//! Singletons, which are tasks that run once in the whole cluster, and workers, which are sets of
//! singletons.
//!
//! Like an entity, a singleton belongs to a shard, which its name determines. Workers with the same
//! name belong to different shards, as long as there are enough shards. The shard's owner runs the
//! singleton, asks it to finish before a handoff, and aborts it if the shard is lost.
//!
//! Each run has a fencing token that is higher than that of every earlier run on any node. Its high
//! bits are the shard's ownership epoch, and its low bits count the runs that this process has
//! started.

use std::{
    collections::BTreeMap,
    future::Future,
    panic::AssertUnwindSafe,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use duractor_journal::{EntityId, InvalidId, Position, ShardId, Tenant, Term, Timestamp};
use futures_util::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::{
    cluster::model::lineage::Lineage,
    entity::{
        context::Kinds,
        erased_effect::{BoxError, panic_text},
        error::AskError,
        event_sourced::EventSourced,
        metadata::Metadata,
    },
    runtime::{
        entity_ref::EntityRef,
        error::NodeError,
        node_context::{NodeContext, NodeSlot, OwnershipGuard, Shard},
        service::{Declarations, Service, Starting, Startup},
        supervisor::{Root, keep},
    },
    sharding::{
        ownership::ShardOwnership,
        singleton_tracker::{Running, SingletonTracker},
    },
    support::{
        listing::{Listed, Listing},
        task::{AbortOnDrop, Backoff, spawn},
    },
};

/// The delays before a singleton that ended is restarted. A run that lasts the maximum resets them.
pub(crate) const RESTART: Backoff = Backoff::from_millis(100, 10_000);
/// The number of low token bits that count runs; the rest hold the epoch. At most a few runs start
/// per second, so no process lives long enough to start 2^32.
const RUN_BITS: u32 = 32;
/// Hashed with the name to spread singletons over the shards. Never stored.
const KIND: &str = "singleton";
/// Hashed with a worker's name and a shard to determine the order in which shards get workers.
/// Never stored.
const WORKER: &str = "worker";

pub(crate) type Run<A = Singleton> =
    dyn Fn(A) -> BoxFuture<'static, Result<(), BoxError>> + Send + Sync;

#[derive(Default)]
pub(crate) struct SingletonService {
    /// The application's singletons, schedules and workers.
    pub(crate) specs: Vec<Result<SingletonSpec, NodeError>>,
}

impl Service for SingletonService {
    fn declare(&self, node: &mut Declarations) {
        node.state(AllSingletons::default());
        node.singleton_names.extend(self.specs.iter().flatten().map(|it| it.name().to_owned()));
    }

    fn check(&mut self, declared: &Declarations) -> Result<(), NodeError> {
        if let Some(error) = self.specs.iter().find_map(|spec| spec.as_ref().err()) {
            return Err(error.clone());
        }
        let mut names = declared.singleton_names.clone();
        names.sort_unstable();
        match names.windows(2).find(|pair| pair[0] == pair[1]) {
            Some(duplicate) => Err(NodeError::DuplicateSingleton { name: duplicate[0].clone() }),
            None => Ok(()),
        }
    }

    fn start<'a>(&'a mut self, node: &'a Startup, root: &'a Root) -> Starting<'a> {
        Box::pin(async move {
            for spec in std::mem::take(&mut self.specs) {
                for task in supervise_all(&node.shared, &spec?)? {
                    keep(root, task)?;
                }
            }
            Ok(())
        })
    }
}

/// All registered singletons by name, wherever they run.
pub(crate) type AllSingletons = Arc<Listing<Arc<str>, SingletonRuns>>;

/// A singleton's runs on one node. Exchanged between releases as JSON.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SingletonRuns {
    pub(crate) shard: ShardId,
    /// The cron expression, if the singleton runs a schedule.
    pub(crate) schedule: Option<String>,
    /// When the current run started.
    pub(crate) since: Option<Timestamp>,
    pub(crate) failures: u64,
}

/// A registered singleton. See [`NodeBuilder::singleton`](crate::NodeBuilder::singleton).
#[derive(Clone)]
pub(crate) struct SingletonSpec {
    id: EntityId,
    place: Place,
    run: Arc<Run>,
}

/// How a singleton is assigned to shards.
#[derive(Clone)]
enum Place {
    /// The name determines the shard.
    Named,
    /// The shard of the cluster leader.
    Leader,
    /// The worker with this index among the workers with the same name.
    Worker { of: String, index: usize },
    /// One instance in each shard.
    Each,
    /// The shard of the record of a schedule with this cron expression.
    Schedule(String),
}

impl SingletonSpec {
    pub(crate) fn new(name: &str, run: Arc<Run>) -> Result<Self, NodeError> {
        Self::placed(name, false, run)
    }

    /// Creates a singleton in the shard that [`shard_of`] returns.
    pub(crate) fn placed(name: &str, on_leader: bool, run: Arc<Run>) -> Result<Self, NodeError> {
        let place = if on_leader { Place::Leader } else { Place::Named };
        Ok(Self { id: EntityId::new(KIND, name)?, place, run })
    }

    /// Creates `count` workers.
    pub(crate) fn workers(name: &str, count: usize, run: Arc<Run>) -> Vec<Result<Self, NodeError>> {
        let worker = |index| {
            let place = Place::Worker { of: name.to_owned(), index };
            let id = EntityId::new(KIND, &format!("{name}-{index}"))?;
            Ok(Self { id, place, run: run.clone() })
        };
        (0..count).map(worker).collect()
    }

    /// Creates one worker per shard.
    pub(crate) fn each(name: &str, run: Arc<Run>) -> Result<Self, NodeError> {
        Ok(Self { id: EntityId::new(KIND, name)?, place: Place::Each, run })
    }

    /// Creates the singleton of a schedule, in the shard of its record and named after its key.
    pub(crate) fn scheduled(id: EntityId, expression: String, run: Arc<Run>) -> Self {
        Self { id, place: Place::Schedule(expression), run }
    }

    pub(crate) fn name(&self) -> &str {
        self.id.key()
    }

    /// Returns the index and shard of the instance, or `None` if every shard has one. A split never
    /// moves a singleton, so `shards` is the initial number.
    fn only_run(&self, shards: u16) -> Result<Option<(usize, ShardId)>, InvalidId> {
        Ok(match &self.place {
            Place::Named | Place::Schedule(_) => Some((0, self.id.shard(shards))),
            Place::Leader => Some((0, shard_of(self.name(), true, shards)?)),
            Place::Worker { of, index } => Some((*index, spread(of, *index, shards)?)),
            Place::Each => None,
        })
    }
}

/// Returns a singleton's shard, given the initial number of shards.
pub(crate) fn shard_of(name: &str, on_leader: bool, shards: u16) -> Result<ShardId, InvalidId> {
    Ok(if on_leader { ShardId(0) } else { EntityId::new(KIND, name)?.shard(shards) })
}

pub(crate) fn erased<A, F>(run: impl Fn(A) -> F + Send + Sync + 'static) -> Arc<Run<A>>
where
    F: Future<Output = Result<(), BoxError>> + Send + 'static,
{
    Arc::new(move |argument| run(argument).boxed())
}

/// Returns a worker's shard. Workers are assigned round-robin in an order derived from the name, so
/// no shard gets two before every shard has one.
fn spread(name: &str, index: usize, shards: u16) -> Result<ShardId, InvalidId> {
    let mut order = Vec::new();
    for shard in 0..shards {
        order.push((EntityId::new(WORKER, &format!("{shard}/{name}"))?.hash64(), shard));
    }
    order.sort_unstable();
    Ok(ShardId(order[index % order.len()].1))
}

/// The context of one run of a singleton or a worker, which lasts while this node owns its shard.
#[derive(Clone)]
pub struct Singleton {
    name: Arc<str>,
    index: usize,
    shard: ShardId,
    epoch: Term,
    /// The epoch as it appears in tokens.
    token_epoch: Term,
    lineage: Lineage,
    /// The number of this run among those that this process has started.
    run: u64,
    begun: Arc<AtomicU64>,
    shared: Weak<NodeContext>,
    kinds: Weak<Kinds>,
    /// The metadata of the events that a projection's worker is projecting.
    projected: Arc<Mutex<BTreeMap<Position, Metadata>>>,
}

impl Singleton {
    /// In [`Projection::project`](crate::Projection::project), returns the metadata of the chunk's
    /// event at this [position](crate::projection::Committed::position). For any other position it is empty.
    #[must_use]
    pub fn event_metadata(&self, position: Position) -> Metadata {
        let projected = self.projected.lock();
        projected.get(&position).cloned().unwrap_or_default()
    }

    pub(crate) fn set_event_metadata(&self, metadata: BTreeMap<Position, Metadata>) {
        *self.projected.lock() = metadata;
    }

    /// Returns the singleton's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the worker's index, starting at 0. For a per-shard worker this is the shard number,
    /// and for a plain singleton it is 0.
    #[must_use]
    pub fn index(&self) -> usize {
        self.index
    }

    /// Returns the shard that the singleton belongs to.
    #[must_use]
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// Returns the fencing token, which is at least 1. Every later run, on any node, has a higher
    /// token.
    ///
    /// Send the token with every request to an external system, and have that system reject tokens
    /// lower than the highest it has seen. A process that was paused can continue to act as the
    /// only instance until it next checks a clock, and a request from a failed run can arrive late.
    /// The token needs all 64 bits.
    #[must_use]
    pub fn token(&self) -> u64 {
        (self.token_epoch.0 << RUN_BITS) | self.run
    }

    /// Returns the lineage of the cluster's data, like [`Node::lineage`](crate::Node::lineage).
    #[must_use]
    pub fn lineage(&self) -> Lineage {
        self.lineage
    }

    /// Waits while a restore has [paused](crate::Node::is_work_paused) deliveries, reminders and
    /// schedules, or until the singleton [should finish](Self::ending). Call it first in a singleton
    /// that would repeat an external effect after a restore.
    pub async fn work_resumed(&self) {
        let Some(shared) = self.shared.upgrade() else { return };
        if self.is_work_held() {
            tokio::select! {
                biased;
                () = self.ending() => {}
                () = shared.lineage.settled() => {}
            }
        }
    }

    /// Returns whether [`work_resumed`](Self::work_resumed) would wait.
    pub(crate) fn is_work_held(&self) -> bool {
        self.shared.upgrade().is_some_and(|it| it.lineage.holds_work(Some(self.epoch)))
    }

    /// Returns the part of the token that all runs in one ownership epoch share.
    pub(crate) fn token_epoch(&self) -> Term {
        self.token_epoch
    }

    /// Waits until the node stops accepting commands.
    pub(crate) async fn closing(&self) {
        if let Some(shared) = self.shared.upgrade() {
            shared.status.closing().await;
        }
    }

    /// Returns the slot of the running node, or an empty one if that is gone.
    pub(crate) fn node_slot(&self) -> NodeSlot {
        self.shared.upgrade().map(|shared| shared.node.clone()).unwrap_or_default()
    }

    /// Returns the context for another run, with a new token.
    pub(crate) fn next_run(&self) -> Self {
        let run = self.begun.fetch_add(1, Relaxed) + 1;
        Self { run, ..self.clone() }
    }

    /// Returns whether the node still owns the singleton's shard, as far as it knows.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.shared.upgrade().is_some_and(|shared| {
            let is_held = |hold: &ShardOwnership| hold.is_held(self.epoch) && !hold.is_paused();
            !shared.status.has_failed() && hold(&shared, self.shard).is_some_and(is_held)
        })
    }

    /// Waits until the singleton should finish, because the node is shutting down or is about to
    /// hand off the singleton's shard.
    ///
    /// The shutdown or handoff waits for the task to return, up to the limit described in
    /// [`NodeBuilder::singleton`](crate::NodeBuilder::singleton). If the shard is lost without
    /// notice, the task is dropped at its next `await`.
    pub async fn ending(&self) {
        let Some(shared) = self.shared.upgrade() else { return };
        let Some(Shard { runs, .. }) = shared.shard(self.shard) else { return };
        tokio::select! {
            biased;
            () = shared.status.closing() => {}
            () = runs.ending() => {}
        }
    }

    /// Returns whether the singleton should finish.
    pub(crate) fn is_ending(&self) -> bool {
        let Some(shared) = self.shared.upgrade() else { return true };
        let is_asked_to_end = |shard: &Shard| shard.runs.is_ending();
        shared.status.closed_error().is_some()
            || shared.shard(self.shard).is_some_and(is_asked_to_end)
    }

    /// Returns the node's wall-clock time.
    ///
    /// # Errors
    ///
    /// Returns [`AskError::ShuttingDown`] if the node has shut down and been dropped.
    pub(crate) fn now(&self) -> Result<Timestamp, AskError> {
        let shared = self.shared.upgrade().ok_or(AskError::ShuttingDown)?;
        Ok(shared.env.clock.now())
    }

    /// Creates the context of a task that works for a shard on this node, whoever owns the shard.
    pub(crate) fn local(
        shared: &Arc<NodeContext>,
        name: Arc<str>,
        index: usize,
        shard: ShardId,
    ) -> Self {
        Self {
            name,
            index,
            shard,
            epoch: Term(0),
            token_epoch: Term(0),
            lineage: Lineage::default(),
            run: 0,
            begun: Arc::default(),
            shared: Arc::downgrade(shared),
            kinds: shared.entities.get().map(|it| it.kinds.clone()).unwrap_or_default(),
            projected: Arc::default(),
        }
    }

    pub(crate) fn in_lineage(self, lineage: Lineage) -> Self {
        Self { lineage, ..self }
    }

    /// Returns the node.
    ///
    /// # Errors
    ///
    /// Returns [`AskError::ShuttingDown`] if the node has shut down and been dropped.
    pub(crate) fn shared(&self) -> Result<Arc<NodeContext>, AskError> {
        self.shared.upgrade().ok_or(AskError::ShuttingDown)
    }

    /// Returns a reference to an entity, like [`Node::entity`](crate::Node::entity).
    ///
    /// # Errors
    ///
    /// Fails like [`Node::entity`](crate::Node::entity), or with [`AskError::ShuttingDown`] if the
    /// node has shut down and been dropped.
    pub fn entity<E: EventSourced>(&self, key: &str) -> Result<EntityRef<E>, AskError> {
        self.entity_in(&Tenant::DEFAULT, key)
    }

    /// Returns a reference to a tenant's entity. Its commands are not rate limited.
    ///
    /// # Errors
    ///
    /// Fails like [`entity`](Self::entity).
    pub fn entity_in<E: EventSourced>(
        &self,
        tenant: &Tenant,
        key: &str,
    ) -> Result<EntityRef<E>, AskError> {
        let kinds = self.kinds.upgrade().ok_or(AskError::ShuttingDown)?;
        EntityRef::find_in(&kinds, tenant, key)
    }
}

/// Returns this node's ownership state for a shard, or `None` before the node has started.
fn hold(shared: &NodeContext, shard: ShardId) -> Option<&ShardOwnership> {
    let hold = &shared.shard(shard)?.hold;
    shared.end_epoch_after_suspend(hold);
    Some(hold)
}

/// Spawns tasks that run a singleton's instances whenever this node owns their shards, until the
/// node shuts down. Dropping the returned handles aborts the tasks.
pub(crate) fn supervise_all(
    shared: &Arc<NodeContext>,
    plan: &SingletonSpec,
) -> Result<Vec<AbortOnDrop>, NodeError> {
    let only = plan.only_run(shared.map.initial())?;
    let node = shared.clone();
    let name = Arc::<str>::from(plan.name());
    let run = plan.run.clone();
    let schedule = if let Place::Schedule(it) = &plan.place { Some(it.clone()) } else { None };
    let start = move |name: Arc<str>, index, shard| {
        let runs = SingletonRuns { shard, schedule: schedule.clone(), since: None, failures: 0 };
        let listed = node.state::<AllSingletons>().add(name.clone(), runs);
        let singleton = Singleton::local(&node, name, index, shard);
        AbortOnDrop::new(&spawn(Box::pin(supervise(node.clone(), singleton, run.clone(), listed))))
    };
    Ok(match only {
        Some((index, shard)) => vec![start(name, index, shard)],
        None => shared
            .for_each_shard(move |it| start(format!("{name}@{}", it.0).into(), it.0.into(), it)),
    })
}

async fn supervise(
    shared: Arc<NodeContext>,
    template: Singleton,
    run: Arc<Run>,
    listed: Listed<Arc<str>, SingletonRuns>,
) {
    let mut backoff = RESTART;
    let Some(Shard { hold, runs, .. }) = shared.shard(template.shard) else { return };
    loop {
        let (epoch, running) = tokio::select! {
            biased;
            () = shared.status.closing() => return,
            begun = begin(&shared, hold, runs) => begun,
        };
        let began = Instant::now();
        let lineage = shared.current_lineage();
        let singleton = Singleton {
            epoch,
            token_epoch: shared.token_epoch(epoch),
            lineage,
            ..template.clone()
        }
        .next_run();
        let token = singleton.token();
        let since = Some(shared.env.clock.now());
        listed.update(|runs| runs.since = since);
        let ended = run_once(&shared, hold, singleton, &run, running).await;
        listed.update(|runs| {
            runs.since = None;
            runs.failures += u64::from(matches!(ended, Ended::Failed(_)));
        });
        let name = template.name();
        match ended {
            Ended::Closing => return,
            Ended::Lost => {
                tracing::info!(name, token, "singleton stopped because its shard was lost");
                backoff = RESTART;
                continue;
            }
            Ended::Done if runs.is_ending() => {
                tracing::info!(name, token, "singleton finished as requested");
                backoff = RESTART;
                continue;
            }
            Ended::Done => tracing::info!(name, "singleton returned; restarting it"),
            Ended::Failed(error) => {
                tracing::warn!(name, error, "singleton failed; restarting it");
            }
        }
        if began.elapsed() >= backoff.max {
            backoff = RESTART;
        }
        tokio::select! {
            biased;
            () = shared.status.closing() => return,
            () = sleep(backoff.advance()) => {}
        }
    }
}

/// Waits until this node owns the shard, knows the lineage, and the shard's singletons are not being
/// asked to finish.
async fn begin(
    shared: &NodeContext,
    hold: &ShardOwnership,
    runs: &Arc<SingletonTracker>,
) -> (Term, Running) {
    loop {
        let epoch =
            hold.until(|| hold.exclusive_epoch().filter(|_| shared.admission.is_active())).await;
        shared.lineage.known(epoch).await;
        let running = runs.begin().await;
        // The shard may have been lost meanwhile.
        if hold.is_held(epoch) {
            return (epoch, running);
        }
    }
}

enum Ended {
    Closing,
    Lost,
    Done,
    Failed(String),
}

/// Runs the singleton once.
async fn run_once(
    shared: &Arc<NodeContext>,
    hold: &ShardOwnership,
    singleton: Singleton,
    run: &Arc<Run>,
    running: Running,
) -> Ended {
    let epoch = singleton.epoch;
    tracing::info!(name = singleton.name(), token = singleton.token(), "singleton starting");
    let run = run.clone();
    let counted = BusyGuard::begin(shared);
    let ignores_loss = singleton.index > 0 && planted!(WorkerGoesOn);
    let guard = OwnershipGuard::enter(shared, hold.shard());
    if !hold.is_held(epoch) {
        return Ended::Lost;
    }
    let node = shared.clone();
    let mut task = spawn(Box::pin(async move {
        let _guards = (counted, guard, running);
        let Some(Shard { hold, .. }) = node.shard(singleton.shard) else { return Ended::Lost };
        let work = AssertUnwindSafe(async move { run(singleton).await }).catch_unwind();
        tokio::select! {
            biased;
            // The work ends at its next `await`. The shard's next owner starts it again afterwards.
            () = node.lost(hold, epoch), if !ignores_loss => Ended::Lost,
            ran = work => match ran {
                Ok(Ok(())) => Ended::Done,
                Ok(Err(error)) => Ended::Failed(error.to_string()),
                Err(panic) => Ended::Failed(panic_text(panic.as_ref())),
            },
        }
    }));
    let _abort_on_drop = AbortOnDrop::new(&task);
    tokio::select! {
        biased;
        ended = &mut task => ended.unwrap_or_else(|error| Ended::Failed(error.to_string())),
        // The task had time to finish, and gets the rest of the shutdown timeout.
        () = shared.status.closing() => {
            let _ = task.await;
            Ended::Closing
        }
    }
}

/// A guard that counts as node activity, so that shutdown waits for it.
pub(crate) struct BusyGuard(Arc<NodeContext>);

impl BusyGuard {
    pub(crate) fn begin(shared: &Arc<NodeContext>) -> Self {
        shared.status.enter();
        Self(shared.clone())
    }
}

impl Drop for BusyGuard {
    fn drop(&mut self) {
        self.0.status.leave();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_are_spread_evenly() {
        for shards in [1, 3, 12, 256] {
            let mut counts = vec![0; usize::from(shards)];
            for index in 0..5 * usize::from(shards) {
                counts[usize::from(spread("mailer", index, shards).unwrap().0)] += 1;
            }
            assert!(counts.iter().all(|count| *count == 5), "{shards}: {counts:?}");
        }
        let first = |name| (0..4).map(|k| spread(name, k, 12).unwrap().0).collect::<Vec<_>>();
        assert_ne!(first("mailer"), first("biller"), "different names start at different shards");
    }
}
