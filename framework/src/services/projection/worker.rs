//! A projection's worker in one shard, which reads the shard's tail and records its position.

use std::{
    collections::BTreeMap, future::pending, mem, panic::AssertUnwindSafe, sync::Arc, time::Duration,
};

use duractor_journal::{EventRecord, Position, Seq, ShardId, id::MAX_SHARDS};
use futures_util::{FutureExt, StreamExt};
use tokio::time::{Instant, sleep_until};

use super::{
    api::{Chunk, Committed, Deletion, Projection, Resume},
    cursor::{Cursors, Reach, cursor_of},
    lineage,
    missed::warn_if_missed,
};
use crate::{
    codec::event::Event,
    entity::{
        erased_effect::{BoxError, panic_text},
        error::AskError,
        event_sourced::EventSourced,
        metadata::Metadata,
        system_state::{deletion::is_deletion, is_reserved},
    },
    runtime::{entity_ref::EntityRef, error::NodeError},
    services::{
        erasure_notice as notice,
        singleton::{Singleton, SingletonSpec},
    },
};

/// The delay between advancing and recording the position. Each record costs a commit, and
/// unrecorded events are redelivered after a crash.
const RECORD_AFTER: Duration = Duration::from_secs(1);
/// How long to go without a chunk before checking the position that a read model stores. The read
/// model may have been cleared or restored from a backup.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The number of records of other kinds after which the projection advances without an event.
/// Reading them takes a few milliseconds. It cannot advance immediately, because the cursor's own
/// events are such records.
const MAX_SKIPPED_RECORDS: usize = 10_000;
/// The sequence number of an erasure. It is above every event's, and fits a signed SQL column.
const ERASED_SEQ: Seq = Seq(u64::MAX >> 1);

/// Returns the plan for a projection's workers.
pub(crate) fn plan<P: Projection>(projection: P) -> Result<SingletonSpec, NodeError> {
    // Reject a name that is too long for a cursor key here, instead of in every worker.
    cursor_of(P::NAME, ShardId(MAX_SHARDS - 1), MAX_SHARDS)?;
    let projection = Arc::new(projection);
    SingletonSpec::each(P::NAME, move |worker| run(projection.clone(), worker))
}

async fn run<P: Projection>(projection: Arc<P>, worker: Singleton) -> Result<(), BoxError> {
    let resume = lineage::resume(projection.as_ref(), &worker).await?;
    let mut progress = Progress::begin(P::NAME, &worker, resume).await?;
    let (journal, at) = (worker.journal()?, progress.at);
    // The check reads the index of the whole shard, so the events do not wait for it.
    let check = async {
        warn_if_missed(&*journal, (P::NAME, P::Entity::KIND), worker.shard(), at).await;
        pending().await
    };
    let followed = AssertUnwindSafe(follow(projection.as_ref(), &worker, &mut progress));
    let followed = tokio::select! {
        biased;
        never = check => never,
        followed = followed.catch_unwind() => followed,
    };
    let followed = followed.unwrap_or_else(|panic| Err(panic_text(panic.as_ref()).into()));
    // Record the position after a failure too. Otherwise a projection that fails more often than it
    // records would never make progress.
    let recorded = progress.record().await;
    followed.and(recorded)
}

/// Feeds events to the projection until the worker must finish, something fails, or the read
/// model's position differs from the worker's.
async fn follow<P: Projection>(
    projection: &P,
    worker: &Singleton,
    progress: &mut Progress,
) -> Result<(), BoxError> {
    let mut tail = worker.journal()?.tail(worker.shard(), progress.at);
    let mut skipped = 0;
    worker.passed(P::NAME, progress.at);
    loop {
        let mut records = tokio::select! {
            biased;
            () = worker.ending() => return Ok(()),
            () = progress.is_due() => {
                if matches!(progress.store, PositionStore::Cursor { .. }) {
                    progress.record().await?;
                } else if projection.resume(worker).await? == Resume::After(progress.at) {
                    progress.reach(progress.at);
                } else {
                    return Ok(());
                }
                continue;
            }
            records = tail.next() => records.ok_or(AskError::ShuttingDown)??,
        };
        let Some(through) = records.last().map(|last| last.position) else { continue };
        for (entity, timestamp) in notice::entities(&records, P::Entity::KIND) {
            let (shard, at, key) = (worker.shard(), progress.at, entity.key().to_owned());
            let deletion =
                Deletion { shard, after: at, through: at, key, seq: ERASED_SEQ, timestamp };
            projection.erased(deletion, worker).await?;
            records.retain(|record| record.entity != entity);
        }
        worker.passed(P::NAME, through);
        let mut before = Vec::with_capacity(records.len());
        for record in records {
            if is_deletion(&record) && record.entity.kind() == P::Entity::KIND {
                project(projection, worker, progress, (mem::take(&mut before), &mut skipped))
                    .await?;
                delete(projection, worker, progress, record).await?;
                skipped = 0;
            } else {
                before.push(record);
            }
        }
        project(projection, worker, progress, (before, &mut skipped)).await?;
        // An in-memory log or read model never yields, and catching up may take a long time.
        tokio::task::yield_now().await;
    }
}

/// Passes the events among `records` to the projection. `skipped` counts the records since the last
/// chunk.
async fn project<P: Projection>(
    projection: &P,
    worker: &Singleton,
    progress: &mut Progress,
    (records, skipped): (Vec<EventRecord>, &mut usize),
) -> Result<(), BoxError> {
    let Some(through) = records.last().map(|last| last.position) else { return Ok(()) };
    *skipped += records.len();
    let mut metadata = BTreeMap::new();
    let events = events_of::<P::Entity>(records, &mut metadata)?;
    worker.set_event_metadata(metadata);
    if !events.is_empty() || *skipped >= MAX_SKIPPED_RECORDS {
        let chunk = Chunk { shard: worker.shard(), after: progress.at, through, events };
        projection.project(chunk, worker).await?;
        progress.reach(through);
        *skipped = 0;
    }
    Ok(())
}

/// Notifies the projection that `record` deletes its entity.
async fn delete<P: Projection>(
    projection: &P,
    worker: &Singleton,
    progress: &mut Progress,
    record: EventRecord,
) -> Result<(), BoxError> {
    let EventRecord { entity, seq, position: through, timestamp, event, .. } = record;
    worker.set_event_metadata([(through, Metadata::stored(event.metadata))].into());
    let (shard, after, key) = (worker.shard(), progress.at, entity.key().to_owned());
    projection.deleted(Deletion { shard, after, through, key, seq, timestamp }, worker).await?;
    progress.reach(through);
    Ok(())
}

/// Decodes the events of one kind from records, skipping system events, and collects their metadata.
fn events_of<E: EventSourced>(
    records: Vec<EventRecord>,
    metadata: &mut BTreeMap<Position, Metadata>,
) -> Result<Vec<Committed<E::Event>>, BoxError> {
    let mut events = Vec::new();
    for EventRecord { entity, seq, position, timestamp, event, .. } in records {
        if entity.kind() != E::KIND || is_reserved(&event.name) {
            continue;
        }
        let decoded = E::Event::decode(&event.name, event.schema_version, &event.payload);
        let decoded = decoded.map_err(|error| format!("event {seq} of {entity}: {error}"))?;
        for one in decoded {
            let (key, tags) = (entity.key().to_owned(), event.tags.clone());
            events.push(Committed { key, seq, position, timestamp, tags, event: one });
        }
        if !event.metadata.is_empty() {
            metadata.insert(position, Metadata::stored(event.metadata));
        }
    }
    Ok(events)
}

/// A worker's position.
struct Progress {
    at: Position,
    store: PositionStore,
}

/// Where the position is stored for the next worker.
enum PositionStore {
    /// In the shard's cursor. `record_at` is `None` if the cursor is up to date.
    Cursor { cursor: EntityRef<Cursors>, record_at: Option<Instant> },
    /// In the read model, which is queried again at `ask_at`.
    ReadModel { ask_at: Instant },
}

impl Progress {
    async fn begin(name: &str, worker: &Singleton, resume: Resume) -> Result<Self, BoxError> {
        if let Resume::After(at) = resume {
            return Ok(Self {
                at,
                store: PositionStore::ReadModel { ask_at: Instant::now() + RECHECK_INTERVAL },
            });
        }
        let cursor = lineage::cursor(name, worker)?;
        let at = lineage::position(cursor.ask(Reach { position: Position::ZERO }).await?);
        Ok(Self { at, store: PositionStore::Cursor { cursor, record_at: None } })
    }

    fn reach(&mut self, position: Position) {
        self.at = position;
        match &mut self.store {
            PositionStore::Cursor { record_at, .. } => {
                record_at.get_or_insert_with(|| Instant::now() + RECORD_AFTER);
            }
            PositionStore::ReadModel { ask_at } => *ask_at = Instant::now() + RECHECK_INTERVAL,
        }
    }

    async fn is_due(&self) {
        match self.store {
            PositionStore::Cursor { record_at: Some(due), .. }
            | PositionStore::ReadModel { ask_at: due } => {
                sleep_until(due).await;
            }
            PositionStore::Cursor { record_at: None, .. } => pending().await,
        }
    }

    async fn record(&mut self) -> Result<(), BoxError> {
        if let PositionStore::Cursor { cursor, record_at } = &mut self.store
            && record_at.take().is_some()
        {
            cursor.ask(Reach { position: self.at }).await?;
        }
        Ok(())
    }
}
