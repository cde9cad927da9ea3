//! A simulated external database, and the sinks that write to it.
//!
//! Each request is a transaction that commits after a delay, even if its caller has timed out, lost
//! the shard or crashed meanwhile.

use std::sync::atomic::Ordering::Relaxed;

use duractor::{
    Chunk, Projection, Singleton,
    projection::{Batch, Resume, Sink, SinkError, Worker},
};

use super::{
    entities::{Added, Entity, Fact, Kept, Kind},
    run::{Model, Run},
    tables::{Caller, Tables},
};
use crate::scenarios::prelude::*;

/// How long a sink waits for a reply.
const TIMEOUT: Duration = Duration::from_millis(400);
/// The longest delay of a late request.
const LATE_MS: u64 = 1_500;
/// How much more often a redelivery or an activation fails. They are rare, and hard to recover.
const RARE_FACTOR: f64 = 12.0;

pub(super) struct Database {
    run: Arc<Run>,
    tables: Mutex<Tables>,
    behavior: Mutex<Behavior>,
}

struct Behavior {
    rng: Rng,
    /// The longest usual delay of a request, for each version.
    latency_ms: [u64; 2],
    /// The probability that a request is late or loses its reply.
    failure_rate: f64,
    down_until: Instant,
}

/// What happens to a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Served,
    Refused,
    Late,
    /// It commits, and the sink reports that the database is unavailable.
    ReplyLost,
    /// It commits, and the sink blames an event.
    Misreported,
}

impl Database {
    pub(super) fn new(run: &Arc<Run>, rng: &mut Rng) -> Arc<Self> {
        let (rng, down_until) = (rng.fork(), Instant::now());
        let behavior =
            Mutex::new(Behavior { rng, latency_ms: [1; 2], failure_rate: 0.0, down_until });
        Arc::new(Self { run: run.clone(), tables: Mutex::default(), behavior })
    }

    pub(super) fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock()
    }

    /// Sets the latencies and the failure rate, and ends any outage.
    pub(super) fn behave(&self, latency_ms: [u64; 2], failure_rate: f64) {
        let mut it = self.behavior.lock();
        (it.latency_ms, it.failure_rate, it.down_until) =
            (latency_ms, failure_rate, Instant::now());
    }

    pub(super) fn fail_for(&self, time: Duration) {
        self.behavior.lock().down_until = Instant::now() + time;
    }

    /// Returns a request's fate and its delay.
    fn draw(&self, version: u32, risk: f64) -> (Fate, Duration) {
        let Behavior { rng, latency_ms, failure_rate, down_until } = &mut *self.behavior.lock();
        let fate = if Instant::now() < *down_until {
            Fate::Refused
        } else if rng.chance(*failure_rate * risk) {
            [Fate::Late, Fate::Late, Fate::ReplyLost, Fate::ReplyLost, Fate::Misreported]
                [rng.index(5)]
        } else {
            Fate::Served
        };
        let most_ms = if fate == Fate::Late { LATE_MS } else { latency_ms[version as usize - 1] };
        (fate, Duration::from_millis(1 + rng.below(most_ms)))
    }
}

/// One process's sink for one version of a projection.
pub(super) struct DatabaseSink {
    database: Arc<Database>,
    process: Arc<Process>,
    model: Model,
    /// The active version, as this sink last read or set it.
    seen_active: AtomicU32,
}

impl DatabaseSink {
    pub(super) fn new(database: &Arc<Database>, process: &Arc<Process>, model: Model) -> Self {
        let (database, process) = (database.clone(), process.clone());
        Self { database, process, model, seen_active: AtomicU32::new(0) }
    }

    fn caller(&self, worker: &Worker) -> Caller {
        let (version, shard, token) = (worker.version(), worker.shard(), worker.token());
        Caller { model: self.model, version, shard, token }
    }

    /// Runs a transaction. `risk` multiplies the failure rate.
    async fn request<T: Send + 'static>(
        &self,
        (what, caller, risk): (String, Caller, f64),
        transaction: impl FnOnce(&mut Tables, &Run) -> Result<T, SinkError> + Send + 'static,
    ) -> Result<T, SinkError> {
        let (fate, delay) = self.database.draw(caller.version, risk);
        if fate == Fate::Refused || self.process.is_dead() {
            return Err(SinkError::unavailable("the database is down"));
        }
        let (database, node) = (self.database.clone(), self.process.node);
        let served = tokio::spawn(async move {
            sleep(delay).await;
            let result = transaction(&mut database.tables(), &database.run);
            let error = result.as_ref().err();
            database.run.recorder.log_step(50 + u64::from(error.is_some()), || {
                format!("database: {what} from node {node}, {caller:?}, {fate:?}: {error:?}")
            });
            match (fate, error) {
                (Fate::Late, None) if delay > TIMEOUT => database.run.recorder.fault("commit_late"),
                (Fate::ReplyLost | Fate::Misreported, None) => {
                    database.run.recorder.fault("reply_lost")
                }
                _ => {}
            }
            result
        });
        let served = timeout(TIMEOUT, served).await.map_err(SinkError::unavailable)?;
        let reply = served.map_err(SinkError::unavailable)??;
        match fate {
            Fate::ReplyLost => Err(SinkError::unavailable("the connection was lost")),
            Fate::Misreported => Err(SinkError::rejected("the connection was lost")),
            _ => Ok(reply),
        }
    }

    async fn claim(&self, caller: Caller) -> Result<Resume, SinkError> {
        let claim = move |tables: &mut Tables, _: &Run| tables.claim(caller).map(Resume::After);
        self.request(("resume".into(), caller, 1.0), claim).await
    }

    async fn clear(&self, caller: Caller) -> Result<(), SinkError> {
        self.request(("reset".into(), caller, 1.0), move |tables, run| tables.reset(run, caller))
            .await
    }
}

impl Sink<Fact> for DatabaseSink {
    async fn resume(&self, worker: &Worker) -> Result<Resume, SinkError> {
        self.claim(self.caller(worker)).await
    }

    async fn apply(&self, batch: Batch<Fact>, worker: &Worker) -> Result<(), SinkError> {
        let caller = self.caller(worker);
        let is_redelivery = batch.changes.first().is_some_and(|it| it.position <= batch.after);
        let risk = if is_redelivery { RARE_FACTOR } else { 1.0 };
        let what = format!("{} changes, {} to {}", batch.changes.len(), batch.after, batch.through);
        let apply = move |tables: &mut Tables, run: &Run| tables.apply(run, caller, &batch);
        let applied = self.request((what, caller, risk), apply).await;
        let is_unknown = matches!(applied, Err(SinkError::Unavailable(_)));
        sometimes!(is_redelivery && is_unknown, "redeliveries_interrupted");
        applied
    }

    async fn reset(&self, worker: &Worker) -> Result<(), SinkError> {
        self.clear(self.caller(worker)).await
    }

    async fn activate(&self, worker: &Worker) -> Result<(), SinkError> {
        let (caller, seen) = (self.caller(worker), self.seen_active.load(Relaxed));
        let activate = move |tables: &mut Tables, run: &Run| tables.activate(run, caller, seen);
        self.request(("activate".into(), caller, RARE_FACTOR), activate).await?;
        self.seen_active.store(caller.version, Relaxed);
        Ok(())
    }

    async fn active_version(&self, worker: &Worker) -> Result<Option<u32>, SinkError> {
        let caller = self.caller(worker);
        let read = move |tables: &mut Tables, _: &Run| Ok(tables.active(caller.model));
        let active = self.request(("active_version".into(), caller, 1.0), read).await?;
        self.seen_active.store(active, Relaxed);
        Ok(Some(active))
    }
}

/// [`Model::Simple`].
pub(super) struct Simple(pub(super) DatabaseSink);

impl Simple {
    fn caller(worker: &Singleton) -> Caller {
        Caller { model: Model::Simple, version: 1, shard: worker.shard(), token: worker.token() }
    }

    fn is_exact(&self) -> bool {
        self.0.database.run.plan.simple_is_exact
    }
}

impl Projection for Simple {
    const NAME: &'static str = Model::Simple.name();
    type Entity = Kept;

    async fn resume(&self, worker: &Singleton) -> Result<Resume, BoxError> {
        let stored = self.0.claim(Self::caller(worker)).await?;
        Ok(if self.is_exact() { stored } else { Resume::Recorded })
    }

    async fn project(&self, chunk: Chunk<Added>, worker: &Singleton) -> Result<(), BoxError> {
        let (caller, mut numbers) = (Self::caller(worker), Vec::new());
        for it in chunk.events {
            numbers.push((Entity { kind: Kind::Kept, key: it.key.parse()? }, it.event.number));
        }
        let range = self.is_exact().then_some((chunk.after, chunk.through));
        let add = move |tables: &mut Tables, _: &Run| tables.add(caller, range, &numbers);
        Ok(self.0.request(("project".into(), caller, 1.0), add).await?)
    }

    async fn reset(&self, worker: &Singleton) -> Result<(), BoxError> {
        Ok(self.0.clear(Self::caller(worker)).await?)
    }
}
