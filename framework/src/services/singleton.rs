//! Singletons: tasks of which one runs in the whole cluster; and workers, which are several of them.
//!
//! A singleton belongs to a shard, as an entity does: its name says to which. Workers of one name belong
//! to different shards, as far as there are so many. The node that owns the
//! shard runs it, has it finish before the shard is handed over, and stops it where the shard is lost. Each run
//! has a fencing token that is higher than those of all runs before it, on whatever node: the epoch under which
//! the shard is owned, and below it a count of the runs that this process began.

use std::{
    future::Future,
    panic::AssertUnwindSafe,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use duractor_journal::{EntityId, InvalidId, Journal, ShardId, Term, Timestamp};
use futures_util::{FutureExt, future::BoxFuture};
use tokio::time::{Instant, sleep};

use crate::{
    entity::{
        context::Kinds,
        erased_effect::{SideError, panic_text},
        error::AskError,
        event_sourced::EventSourced,
    },
    runtime::{
        entity_ref::EntityRef,
        error::NodeError,
        node_context::{Guest, Shard, Shared},
    },
    sharding::{
        ownership::Hold,
        singleton_tracker::{Running, Runs},
    },
    support::task::AbortOnDrop,
};

/// The wait before a singleton that ended is started again; it doubles up to the second, and begins
/// anew once it ran for as long as that.
const RESTART_MIN: Duration = Duration::from_millis(100);
const RESTART_MAX: Duration = Duration::from_secs(10);
/// So many bits of a token count runs, and those above them are the epoch. A few runs begin in a second at
/// most: no process lives to begin 2^32.
const RUN_BITS: u32 = 32;
/// Hashed with the name, to spread singletons over the shards. Never stored.
const KIND: &str = "singleton";
/// Hashed with a worker's name and a shard, for the order in which shards get workers. Never stored.
const WORKER: &str = "worker";

type Run = dyn Fn(Singleton) -> BoxFuture<'static, Result<(), SideError>> + Send + Sync;

/// A singleton that is to run: see [`NodeBuilder::singleton`](crate::NodeBuilder::singleton).
#[derive(Clone)]
pub(crate) struct Plan {
    id: EntityId,
    place: Place,
    run: Arc<Run>,
}

/// Which shards it belongs to.
#[derive(Clone)]
enum Place {
    /// Its name says to which.
    Named,
    /// The worker with this number of those of a name.
    Worker { of: String, index: usize },
    /// One in each shard.
    Each,
}

impl Plan {
    pub(crate) fn new<F>(
        name: &str,
        run: impl Fn(Singleton) -> F + Send + Sync + 'static,
    ) -> Result<Self, NodeError>
    where
        F: Future<Output = Result<(), SideError>> + Send + 'static,
    {
        Ok(Self { id: EntityId::new(KIND, name)?, place: Place::Named, run: erased(run) })
    }

    /// So many workers.
    pub(crate) fn workers<F>(
        name: &str,
        count: usize,
        run: impl Fn(Singleton) -> F + Send + Sync + 'static,
    ) -> Vec<Result<Self, NodeError>>
    where
        F: Future<Output = Result<(), SideError>> + Send + 'static,
    {
        let run = erased(run);
        let worker = |index| {
            let place = Place::Worker { of: name.to_owned(), index };
            let id = EntityId::new(KIND, &format!("{name}-{index}"))?;
            Ok(Self { id, place, run: run.clone() })
        };
        (0..count).map(worker).collect()
    }

    /// A worker in each shard.
    pub(crate) fn each<F>(
        name: &str,
        run: impl Fn(Singleton) -> F + Send + Sync + 'static,
    ) -> Result<Self, NodeError>
    where
        F: Future<Output = Result<(), SideError>> + Send + 'static,
    {
        Ok(Self { id: EntityId::new(KIND, name)?, place: Place::Each, run: erased(run) })
    }

    /// Beside an entity, in its shard, with its key for a name.
    pub(crate) fn at<F>(id: EntityId, run: impl Fn(Singleton) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), SideError>> + Send + 'static,
    {
        Self { id, place: Place::Named, run: erased(run) }
    }

    pub(crate) fn name(&self) -> &str {
        self.id.key()
    }

    /// What is to run, where there are so many shards: names, numbers and shards.
    fn runs(&self, shards: u16) -> Result<Vec<(Arc<str>, usize, ShardId)>, InvalidId> {
        Ok(match &self.place {
            Place::Named => vec![(self.name().into(), 0, self.id.shard(shards))],
            Place::Worker { of, index } => {
                vec![(self.name().into(), *index, spread(of, *index, shards)?)]
            }
            Place::Each => {
                let each = |shard| (format!("{}@{shard}", self.name()).into(), shard, shard);
                let named = |(name, index, shard): (_, u16, u16)| {
                    (name, usize::from(index), ShardId(shard))
                };
                (0..shards).map(each).map(named).collect()
            }
        })
    }
}

fn erased<F>(run: impl Fn(Singleton) -> F + Send + Sync + 'static) -> Arc<Run>
where
    F: Future<Output = Result<(), SideError>> + Send + 'static,
{
    Arc::new(move |singleton| run(singleton).boxed())
}

/// The shard of a worker: shards get workers in an order that the name says, one after the other, so that
/// none has two before each has one.
fn spread(name: &str, index: usize, shards: u16) -> Result<ShardId, InvalidId> {
    let mut order = Vec::new();
    for shard in 0..shards {
        order.push((EntityId::new(WORKER, &format!("{shard}/{name}"))?.hash64(), shard));
    }
    order.sort_unstable();
    Ok(ShardId(order[index % order.len()].1))
}

/// A run of a singleton, or of a worker, on this node, while the node owns its shard.
#[derive(Clone)]
pub struct Singleton {
    name: Arc<str>,
    index: usize,
    shard: ShardId,
    epoch: Term,
    /// Which run it is of those that this process began.
    run: u64,
    begun: Arc<AtomicU64>,
    shared: Weak<Shared>,
    kinds: Weak<Kinds>,
}

impl Singleton {
    /// Its name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Which worker of its name it is, from 0; of one for each shard, the shard's number. 0 of a
    /// singleton.
    #[must_use]
    pub fn index(&self) -> usize {
        self.index
    }

    /// The shard that it belongs to.
    #[must_use]
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// The fencing token, 1 or more: every later run, on whatever node, has a higher one. Send it along
    /// with everything that is done in the outside world, and have the outside world refuse a lower one
    /// than it has seen: a process that stood still for a while may go on in the belief that it is the
    /// only one, until it looks at a clock; and a request of a run that failed may arrive late. It needs
    /// all 64 bits.
    #[must_use]
    pub fn token(&self) -> u64 {
        (self.epoch.0 << RUN_BITS) | self.run
    }

    /// Under which the node owns the singleton's shard.
    pub(crate) fn epoch(&self) -> Term {
        self.epoch
    }

    /// Waits until the node takes no more commands.
    pub(crate) async fn closing(&self) {
        if let Some(shared) = self.shared.upgrade() {
            shared.closing().await;
        }
    }

    /// The same for one more run, with a token of its own.
    pub(crate) fn again(&self) -> Self {
        let run = self.begun.fetch_add(1, Relaxed) + 1;
        Self { run, ..self.clone() }
    }

    /// Whether the node still owns the singleton's shard, as far as it knows.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.shared.upgrade().is_some_and(|shared| {
            let is_held = |hold: &Hold| hold.is_held(self.epoch);
            !shared.has_failed() && hold(&shared, self.shard).is_some_and(is_held)
        })
    }

    /// Waits until it is time to finish: the node shuts down, or is about to hand the singleton's shard to
    /// another one. That waits until the task returns, for as long as
    /// [`NodeBuilder::singleton`](crate::NodeBuilder::singleton) says. Where the shard is lost without
    /// notice, the task is dropped at its next `await`.
    pub async fn ending(&self) {
        let Some(shared) = self.shared.upgrade() else { return };
        let Some(Shard { runs, .. }) = shared.shard(self.shard) else { return };
        tokio::select! {
            biased;
            () = shared.closing() => {}
            () = runs.ending() => {}
        }
    }

    /// Whether it is time to finish.
    pub(crate) fn is_ending(&self) -> bool {
        let Some(shared) = self.shared.upgrade() else { return true };
        let is_told = |shard: &Shard| shard.runs.is_ending();
        shared.refusal().is_some() || shared.shard(self.shard).is_some_and(is_told)
    }

    /// The node's wall-clock time.
    ///
    /// # Errors
    /// [`AskError::ShuttingDown`]: the node is gone.
    pub(crate) fn now(&self) -> Result<Timestamp, AskError> {
        let shared = self.shared.upgrade().ok_or(AskError::ShuttingDown)?;
        Ok(shared.env.clock.now())
    }

    /// The node's journal.
    ///
    /// # Errors
    /// [`AskError::ShuttingDown`]: the node is gone.
    pub(crate) fn journal(&self) -> Result<Arc<dyn Journal>, AskError> {
        Ok(self.shared.upgrade().ok_or(AskError::ShuttingDown)?.journal.clone())
    }

    /// An entity, as [`Node::entity`](crate::Node::entity).
    ///
    /// # Errors
    /// As there; [`AskError::ShuttingDown`] where the node is gone.
    pub fn entity<E: EventSourced>(&self, key: &str) -> Result<EntityRef<E>, AskError> {
        let kinds = self.kinds.upgrade().ok_or(AskError::ShuttingDown)?;
        EntityRef::find(&kinds, key)
    }
}

/// This node's part in a singleton's shard. `None` before the node has started.
fn hold(shared: &Shared, shard: ShardId) -> Option<&Hold> {
    shared.shard(shard).map(|shard| &shard.hold)
}

/// Starts to run a plan whenever this node owns its shards, until the node shuts down. The tasks end with
/// what is returned.
pub(crate) fn keep_all(shared: &Arc<Shared>, plan: &Plan) -> Result<Vec<AbortOnDrop>, NodeError> {
    let runs = plan.runs(shared.journal.shards())?.into_iter();
    let keep = |(name, index, shard)| {
        let kinds = shared.kinds.get().cloned().unwrap_or_default();
        let weak = Arc::downgrade(shared);
        let (epoch, run, begun) = (Term(0), 0, Arc::default());
        let singleton = Singleton { name, index, shard, epoch, run, begun, shared: weak, kinds };
        AbortOnDrop::new(&tokio::spawn(keep(shared.clone(), singleton, plan.run.clone())))
    };
    Ok(runs.map(keep).collect())
}

async fn keep(shared: Arc<Shared>, template: Singleton, run: Arc<Run>) {
    let mut wait = RESTART_MIN;
    let Some(Shard { hold, runs, .. }) = shared.shard(template.shard) else { return };
    loop {
        let (epoch, running) = tokio::select! {
            biased;
            () = shared.closing() => return,
            begun = begin(hold, runs) => begun,
        };
        let began = Instant::now();
        let singleton = Singleton { epoch, ..template.clone() }.again();
        let token = singleton.token();
        let ended = once(&shared, hold, singleton, &run, running).await;
        let name = template.name();
        match ended {
            Ended::Closing => return,
            Ended::Lost => {
                tracing::info!(name, token, "a singleton stops: the shard is lost");
                wait = RESTART_MIN;
                continue;
            }
            Ended::Done if runs.is_ending() => {
                tracing::info!(name, token, "a singleton has finished, as it was told to");
                wait = RESTART_MIN;
                continue;
            }
            Ended::Done => tracing::info!(name, "a singleton ended, and is started again"),
            Ended::Failed(error) => {
                tracing::warn!(name, error, "a singleton failed, and is started again");
            }
        }
        if began.elapsed() >= RESTART_MAX {
            wait = RESTART_MIN;
        }
        tokio::select! {
            biased;
            () = shared.closing() => return,
            () = sleep(wait) => {}
        }
        wait = (wait * 2).min(RESTART_MAX);
    }
}

/// Waits until this node owns the shard, and nobody waits for its singletons to finish.
async fn begin(hold: &Hold, runs: &Arc<Runs>) -> (Term, Running) {
    loop {
        let epoch = hold.held().await;
        let running = runs.begin().await;
        // The shard may have gone meanwhile.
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

/// One run.
async fn once(
    shared: &Arc<Shared>,
    hold: &Hold,
    singleton: Singleton,
    run: &Arc<Run>,
    running: Running,
) -> Ended {
    let epoch = singleton.epoch;
    tracing::info!(name = singleton.name(), token = singleton.token(), "a singleton starts");
    let (run, counted) = (run.clone(), Counted::begin(shared));
    let goes_on = singleton.index > 0 && planted!(WorkerGoesOn);
    let guest = Guest::enter(shared, hold.shard());
    if !hold.is_held(epoch) {
        return Ended::Lost;
    }
    let mut task = tokio::spawn(async move {
        let _until_the_end = (counted, guest, running);
        let ran = AssertUnwindSafe(async move { run(singleton).await }).catch_unwind().await;
        match ran {
            Ok(Ok(())) => Ended::Done,
            Ok(Err(error)) => Ended::Failed(error.to_string()),
            Err(panic) => Ended::Failed(panic_text(panic.as_ref())),
        }
    });
    let _ends_with_this = AbortOnDrop::new(&task);
    tokio::select! {
        biased;
        () = shared.lost(hold, epoch), if !goes_on => {
            task.abort();
            // It ends at its next `await`; the node that gets the shard starts it anew after that.
            let _ = task.await;
            Ended::Lost
        }
        ended = &mut task => ended.unwrap_or_else(|error| Ended::Failed(error.to_string())),
        // It had time to finish, and has what is left of the shutdown's; but not beside the next owner's.
        () = shared.closing() => {
            tokio::select! {
                biased;
                () = shared.lost(hold, epoch), if !goes_on => {
                    task.abort();
                    let _ = task.await;
                }
                _ = &mut task => {}
            }
            Ended::Closing
        }
    }
}

/// Counts as work of the node while it lives, so that a shutdown waits for it.
struct Counted(Arc<Shared>);

impl Counted {
    fn begin(shared: &Arc<Shared>) -> Self {
        shared.enter();
        Self(shared.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.leave();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_are_spread_evenly_and_stay_where_they_are() {
        for shards in [1, 3, 12, 256] {
            let mut counts = vec![0; usize::from(shards)];
            for index in 0..5 * usize::from(shards) {
                counts[usize::from(spread("mailer", index, shards).unwrap().0)] += 1;
            }
            assert!(counts.iter().all(|count| *count == 5), "{shards}: {counts:?}");
        }
        let first = |name| (0..4).map(|k| spread(name, k, 12).unwrap().0).collect::<Vec<_>>();
        assert_ne!(first("mailer"), first("biller"), "names begin at different shards");
    }
}
