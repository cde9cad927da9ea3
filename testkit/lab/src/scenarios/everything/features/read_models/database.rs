//! The sites' databases, which are slow and fail, and the sinks that write to them.
//!
//! Each request is a transaction that commits after a delay, even if its caller has timed out, lost
//! the shard or crashed meanwhile.

use std::sync::atomic::Ordering::Relaxed;

use duractor::{
    Chunk, Projection, Singleton,
    projection::{Batch, Deletion, Resume, Sink, SinkError, Worker},
};

use super::{
    models::{Fact, Model, Poison},
    tables::{Caller, Tables},
};
use crate::scenarios::everything::{
    entities::{Added, Kept},
    prelude::*,
    swarm::Era,
};

/// How long a sink waits for a reply.
const TIMEOUT: Duration = Duration::from_millis(400);
/// The longest delay of a late request.
const LATE_MS: u64 = 1_500;
/// How much more often a redelivery or an activation fails. They are rare, and hard to recover.
const RARE_FACTOR: f64 = 12.0;

pub(super) struct Database {
    pub(super) run: Arc<Run>,
    pub(super) poison: Poison,
    pub(super) sites: Mutex<BTreeMap<Option<usize>, Tables>>,
    /// The entries that have had their external effect in each model.
    pub(super) live: Mutex<BTreeSet<(Model, EntityId, Entry)>>,
    pub(super) faults: Mutex<Faults>,
    pub(super) rng: Mutex<Rng>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Faults {
    /// The longest usual delay of a request, for odd and for even versions.
    pub(super) latency_ms: [u64; 2],
    /// The probability that a request is late or loses its reply.
    pub(super) failure_rate: f64,
    pub(super) down_until: Option<Instant>,
}

/// What happens to a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Served,
    Late,
    /// It commits, and the sink reports that the database is unavailable.
    ReplyLost,
    /// It commits, and the sink blames an event.
    Misreported,
}

/// One process's sink for one version of a projection.
pub(super) struct DatabaseSink {
    pub(super) database: Arc<Database>,
    pub(super) model: Model,
    pub(super) site: Option<usize>,
    pub(super) era: Era,
    pub(super) process: Arc<Process>,
    /// The active version, as this sink last read or set it.
    pub(super) seen_active: AtomicU32,
}

impl DatabaseSink {
    fn caller(&self, worker: &Worker) -> Caller {
        let (version, shard, token) =
            (worker.version(), worker.shard(), (self.era, worker.token()));
        Caller { model: self.model, version, shard, token }
    }

    /// Runs a transaction. `risk` multiplies the failure rate.
    async fn request<T: Send + 'static>(
        &self,
        (what, caller, risk): (&'static str, Caller, f64),
        transaction: impl FnOnce(&mut Tables, &Database) -> Result<T, SinkError> + Send + 'static,
    ) -> Result<T, SinkError> {
        use Fate::{Late, Misreported, ReplyLost, Served};
        let (database, site, faults) =
            (self.database.clone(), self.site, *self.database.faults.lock());
        if faults.down_until > Some(Instant::now()) || self.process.is_dead() {
            return Err(SinkError::unavailable("the database is down"));
        }
        let mut rng = database.rng.lock().fork();
        let fails = rng.chance(faults.failure_rate * risk);
        let fate = if fails {
            [Late, Late, ReplyLost, ReplyLost, Misreported][rng.index(5)]
        } else {
            Served
        };
        let usual_ms = faults.latency_ms[usize::from(caller.version.is_multiple_of(2))];
        let served = tokio::spawn(async move {
            wait(rng.below(if fate == Late { LATE_MS } else { usual_ms })).await;
            let result = transaction(database.sites.lock().entry(site).or_default(), &database);
            let (recorder, error) = (&database.run.recorder, result.as_ref().err());
            recorder
                .log_step(50, || format!("database: {what} by {caller:?}, {fate:?}: {error:?}"));
            if fails {
                recorder.fault(Fault::SinkError.name());
            }
            result
        });
        let served = timeout(TIMEOUT, served).await.map_err(SinkError::unavailable)?;
        let reply = served.map_err(SinkError::unavailable)??;
        match fate {
            ReplyLost => Err(SinkError::unavailable("the connection was lost")),
            Misreported => Err(SinkError::rejected("the connection was lost")),
            Served | Late => Ok(reply),
        }
    }

    async fn claim(&self, caller: Caller) -> Result<Resume, SinkError> {
        let claim =
            move |tables: &mut Tables, _: &Database| tables.claim(caller).map(Resume::After);
        self.request(("resume", caller, 1.0), claim).await
    }

    async fn clear(&self, caller: Caller, shards: u16) -> Result<(), SinkError> {
        self.request(("reset", caller, 1.0), move |tables, _| tables.reset(caller, shards)).await
    }
}

impl Database {
    pub(super) fn report(&self, checked: Checked) {
        if let Err(Violation(what)) = checked {
            self.run.recorder.violated(what);
        }
    }
}

impl Sink<Fact> for DatabaseSink {
    async fn resume(&self, worker: &Worker) -> Result<Resume, SinkError> {
        self.claim(self.caller(worker)).await
    }

    async fn apply(&self, batch: Batch<Fact>, worker: &Worker) -> Result<(), SinkError> {
        let caller @ Caller { model, shard, .. } = self.caller(worker);
        let is_redelivery = batch.changes.first().is_some_and(|it| it.position <= batch.after);
        sometimes!(is_redelivery, "events_redelivered");
        let apply = move |tables: &mut Tables, database: &Database| {
            // A worker that has been deposed learns that first.
            tables.advance(caller, (batch.after, batch.after))?;
            for change in &batch.changes {
                change
                    .event()
                    .map_or(Ok(()), |it| database.poison.screen(model, &change.entity, it))?;
            }
            let table = tables.advance(caller, (batch.after, batch.through))?;
            for change in &batch.changes {
                database.report(table.apply(shard, &change.entity, change.seq, change.event()));
                if let (Some(Fact::Added(entry)), false) = (change.event(), change.is_replay) {
                    database.live.lock().insert((model, change.entity.clone(), *entry));
                }
            }
            Ok(())
        };
        self.request(("apply", caller, if is_redelivery { RARE_FACTOR } else { 1.0 }), apply).await
    }

    async fn reset(&self, worker: &Worker) -> Result<(), SinkError> {
        self.clear(self.caller(worker), worker.shards()).await
    }

    async fn activate(&self, worker: &Worker) -> Result<(), SinkError> {
        let (caller, seen) = (self.caller(worker), self.seen_active.load(Relaxed));
        let activate = move |tables: &mut Tables, database: &Database| {
            tables.activate(caller, seen).inspect(|()| database.report(tables.check_promises()))
        };
        self.request(("activate", caller, RARE_FACTOR), activate).await?;
        self.seen_active.store(caller.version, Relaxed);
        Ok(())
    }

    async fn active_version(&self, worker: &Worker) -> Result<Option<u32>, SinkError> {
        let caller = self.caller(worker);
        let read =
            move |tables: &mut Tables, _: &Database| Ok(tables.active.get(&caller.model).copied());
        let active = self.request(("active_version", caller, 1.0), read).await?.unwrap_or(0);
        self.seen_active.store(active, Relaxed);
        Ok(Some(active))
    }
}

/// [`Model::Simple`]. Unless it `is_exact`, it stores no position, and skips events that it has.
pub(super) struct Simple {
    pub(super) sink: DatabaseSink,
    pub(super) is_exact: bool,
}

impl Simple {
    fn caller(&self, worker: &Singleton) -> Caller {
        let (shard, token) = (worker.shard(), (self.sink.era, worker.token()));
        Caller { model: Model::Simple, version: 1, shard, token }
    }

    /// Applies the entries of some keys. A key without an entry is deleted.
    async fn commit(
        &self,
        worker: &Singleton,
        range: (Position, Position),
        changes: Vec<(EntityId, Seq, Option<Entry>)>,
    ) -> Result<(), BoxError> {
        let (caller, is_exact) = (self.caller(worker), self.is_exact);
        let commit = move |tables: &mut Tables, database: &Database| {
            let table =
                tables.advance(caller, if is_exact { range } else { Default::default() })?;
            for (id, seq, entry) in changes {
                if is_exact || entry.is_none_or(|entry| !table.row(&id).contains(&entry)) {
                    database.report(table.apply(
                        caller.shard,
                        &id,
                        seq,
                        entry.map(Fact::Added).as_ref(),
                    ));
                }
            }
            Ok(())
        };
        Ok(self.sink.request(("project", caller, 1.0), commit).await?)
    }
}

impl Projection for Simple {
    const NAME: &'static str = Model::Simple.name();
    type Entity = Kept;

    async fn resume(&self, worker: &Singleton) -> Result<Resume, BoxError> {
        let stored = self.sink.claim(self.caller(worker)).await?;
        Ok(if self.is_exact { stored } else { Resume::Recorded })
    }

    async fn project(&self, chunk: Chunk<Added>, worker: &Singleton) -> Result<(), BoxError> {
        let mut changes = Vec::new();
        for it in chunk.events {
            let id = it.tenant().entity_id(Kept::KIND, it.local_key())?;
            changes.push((id, it.seq, Some(it.event.entry)));
        }
        self.commit(worker, (chunk.after, chunk.through), changes).await
    }

    async fn deleted(&self, it: Deletion, worker: &Singleton) -> Result<(), BoxError> {
        let id = it.tenant().entity_id(Kept::KIND, it.local_key())?;
        self.commit(worker, (it.after, it.through), vec![(id, it.seq, None)]).await
    }

    async fn reset(&self, worker: &Singleton) -> Result<(), BoxError> {
        let shards = worker.node().await.journal().shard_map().get().count();
        Ok(self.sink.clear(self.caller(worker), shards).await?)
    }
}
