//! Data that outlives the kit's nodes: an in-memory journal and snapshot store, and the scheduled
//! faults.
//!
//! Nodes access the stores through a [`StoreHandle`], which injects the faults for the node under
//! test. The kit's own reads see no faults, nor do the separate nodes that it starts to test
//! recovery.

use std::{
    collections::{BTreeMap, VecDeque},
    path::Path,
    sync::Arc,
};

use duractor::{EntityId, Journal, Seq, storage::SnapshotStore};
use duractor_journal::{
    Ack, AppendBatch, AppendDone, Appended, AtomicAppendCallback, Corruption, EventRecord, Head,
    JournalError, Limits, MemoryJournal, OnDisk, Parts, PastEnd, Pending, Position, RecordChunks,
    ReplayRange, ShardId, SingleNode, Term, forward_journal,
};
use duractor_snapshot::{Criteria, MemorySnapshots, Retention, Saved, Snapshot, SnapshotError};
use futures_util::{
    StreamExt,
    future::{BoxFuture, ready},
    stream,
};
use parking_lot::{Mutex, MutexGuard};

/// A failure to inject into the next writes or reads. See
/// [`EntityTestKit::fail_next`](super::EntityTestKit::fail_next).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Fail {
    /// The journal rejects the events, as if other writers had just filled the disk. Nothing is
    /// written. The entity discards its speculative state and recovers.
    Refused,
    /// The journal fails during the write and the events are **not** written, but the node cannot
    /// know that. The caller receives an error with an [unknown
    /// outcome](duractor::CommitStatus::Unknown), and the node stops.
    /// [Restart](super::EntityTestKit::restart) it to continue.
    Lost,
    /// Like [`Lost`](Fail::Lost), but the events **are** written, so a retry without a request id
    /// would take effect twice.
    LostAck,
    /// The journal returns this error and does not write the events.
    Append(JournalError),
    /// Reading the events fails. The entity retries with increasing delays.
    Replay,
    /// Reading the entity's highest sequence number fails, with the same result as
    /// [`Replay`](Fail::Replay). That number is read only if no event follows the snapshot, or the
    /// entity has no events.
    Head,
    /// Reading the events detects corruption. The entity is quarantined.
    Corrupt,
    /// Loading a snapshot fails. The entity recovers from its events.
    SnapshotLoad,
    /// Saving a snapshot fails. The entity continues without it.
    SnapshotSave,
}

/// Pending read and save failures.
#[derive(Default)]
struct Faults {
    replays: VecDeque<JournalError>,
    heads: VecDeque<JournalError>,
    loads: usize,
    saves: usize,
}

/// The journal and the snapshot store.
pub(super) struct Stores {
    pub(super) journal: Arc<MemoryJournal>,
    pub(super) snapshots: Arc<MemorySnapshots>,
    faults: Mutex<Faults>,
    /// Every committed record, including those deleted since.
    written: Mutex<BTreeMap<(EntityId, Seq), EventRecord>>,
}

impl Stores {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            journal: MemoryJournal::new(1, Limits::default()),
            snapshots: Arc::default(),
            faults: Mutex::default(),
            written: Mutex::default(),
        })
    }

    pub(super) fn fail_next(&self, n: usize, fail: Fail) {
        let mut faults = self.faults.lock();
        let planted = || "injected by the test".to_owned();
        let in_flight = || JournalError::FailedUnderWay { cause: planted() };
        let file = || Path::new("(simulated)").to_owned();
        let read = || JournalError::Read { path: file(), message: planted() };
        match fail {
            Fail::Refused => {
                self.journal.fail_appends(n, JournalError::DiskFull { message: planted() });
            }
            Fail::Lost => self.journal.fail_appends(n, in_flight()),
            Fail::LostAck => self.journal.lose_acks(n, in_flight()),
            Fail::Append(error) => self.journal.fail_appends(n, error),
            Fail::Replay => faults.replays.extend((0..n).map(|_| read())),
            Fail::Head => faults.heads.extend((0..n).map(|_| read())),
            Fail::Corrupt => {
                let damage = Corruption { file: file(), offset: 0, what: planted() };
                faults.replays.extend((0..n).map(|_| JournalError::Corrupt(damage.clone())));
            }
            Fail::SnapshotLoad => faults.loads += n,
            Fail::SnapshotSave => faults.saves += n,
        }
    }

    /// Returns whether a read is going to fail.
    pub(super) fn has_read_faults(&self) -> bool {
        let faults = self.faults.lock();
        faults.replays.len() + faults.heads.len() + faults.loads > 0
    }

    /// Returns the entity's records after `after`, including those deleted since they were written.
    pub(super) async fn records(
        &self,
        entity: &EntityId,
        after: Seq,
    ) -> Result<Vec<EventRecord>, String> {
        let mut chunks = self.journal.replay(entity, ReplayRange::from(after.next()));
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk
                .map_err(|error| format!("the test kit failed to read the journal: {error}"))?;
            let mut written = self.written.lock();
            written.extend(chunk.into_iter().map(|r| ((r.entity.clone(), r.seq), r)));
        }
        let range = (entity.clone(), after.next())..=(entity.clone(), Seq::MAX);
        Ok(self.written.lock().range(range).map(|(_, record)| record.clone()).collect())
    }

    /// Saves a copy of a committed batch's records.
    fn keep(&self, batch: &AppendBatch, at: Appended) {
        let count = batch.events.len();
        let mut written = self.written.lock();
        for (n, event) in batch.events.iter().enumerate() {
            let seq = Seq(at.last_seq.0 - (count - 1 - n) as u64);
            let record = EventRecord {
                entity: batch.entity.clone(),
                seq,
                position: Position::from_u64(at.position.to_u64() - (count - 1 - n) as u64),
                epoch: batch.epoch,
                timestamp: batch.timestamp,
                request: batch.request.clone().filter(|_| n + 1 == count),
                event: event.clone(),
            };
            written.insert((batch.entity.clone(), seq), record);
        }
    }
}

/// How a node may use the stores.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Access {
    /// Reads and writes with injected faults, for the node under test.
    ReadWrite,
    /// Reads without faults, for a separate node. It does not fence the node under test.
    ReadOnly {
        /// Whether snapshots are visible.
        snapshots: bool,
    },
}

/// The stores as one node sees them. Shutdown is a no-op, so that the next node can reuse them.
pub(super) struct StoreHandle {
    pub(super) stores: Arc<Stores>,
    pub(super) access: Access,
}

impl StoreHandle {
    fn is_read_only(&self) -> bool {
        self.access != Access::ReadWrite
    }

    /// Returns the pending faults, unless this node is exempt from them.
    fn faults(&self) -> Option<MutexGuard<'_, Faults>> {
        (!self.is_read_only()).then(|| self.stores.faults.lock())
    }
}

impl SingleNode for StoreHandle {}

impl Journal for StoreHandle {
    forward_journal!(.stores.journal => limits shard_map shortage deletions entities follow end);

    fn parts(&self) -> Parts<'_> {
        Parts::new(self)
    }

    fn claim(&self, shard: ShardId) -> Pending<Term> {
        if self.is_read_only() {
            // Any nonzero term works. With term 0 the shard would have no owner and its entities
            // would not run.
            return Box::pin(ready(Ok(Term(1))));
        }
        self.stores.journal.claim(shard)
    }

    fn submit_batch(&self, batch: AppendBatch, _: Ack, _: Option<OnDisk>, done: AppendDone) {
        if self.is_read_only() {
            return done(Err(JournalError::Closed));
        }
        let (stores, copy) = (self.stores.clone(), batch.clone());
        let kept = move |result: Result<Appended, JournalError>| {
            if let Ok(appended) = &result {
                stores.keep(&copy, *appended);
            }
            done(result);
        };
        self.stores.journal.submit(batch, Box::new(kept));
    }

    fn submit_all(&self, batches: Vec<AppendBatch>, done: AtomicAppendCallback) {
        if self.is_read_only() {
            return done(Err(JournalError::Closed));
        }
        let (stores, copies) = (self.stores.clone(), batches.clone());
        let kept = move |result: Result<Vec<Appended>, JournalError>| {
            for (copy, appended) in copies.iter().zip(result.iter().flatten()) {
                stores.keep(copy, *appended);
            }
            done(result);
        };
        self.stores.journal.submit_all(batches, Box::new(kept));
    }

    fn replay(&self, entity: &EntityId, range: ReplayRange) -> RecordChunks {
        match self.faults().and_then(|mut faults| faults.replays.pop_front()) {
            Some(error) => stream::iter([Err(error)]).boxed(),
            None => self.stores.journal.replay(entity, range),
        }
    }

    fn head_from(&self, entity: &EntityId, _: Seq) -> Pending<Head> {
        match self.faults().and_then(|mut faults| faults.heads.pop_front()) {
            Some(error) => Box::pin(ready(Err(error))),
            None => self.stores.journal.head(entity),
        }
    }

    fn delete(&self, entity: &EntityId, to: Seq, epoch: Term, past_end: PastEnd) -> Pending<()> {
        if self.is_read_only() {
            return Box::pin(ready(Err(JournalError::Closed)));
        }
        self.stores.journal.delete(entity, to, epoch, past_end)
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        Box::pin(ready(()))
    }
}

fn planted(doing: &'static str) -> SnapshotError {
    let (path, message) = ("(simulated)".into(), "injected by the test".to_owned());
    SnapshotError::Io { doing, path, message }
}

impl SnapshotStore for StoreHandle {
    fn save(
        &self,
        snapshots: Vec<Snapshot>,
        retention: Retention,
    ) -> BoxFuture<'static, Result<Vec<Saved>, SnapshotError>> {
        if self.is_read_only() {
            return Box::pin(ready(Err(SnapshotError::Closed)));
        }
        let left = &mut self.stores.faults.lock().saves;
        if *left > 0 {
            *left -= 1;
            return Box::pin(ready(Err(planted("saving"))));
        }
        self.stores.snapshots.save(snapshots, retention)
    }

    fn load(
        &self,
        entity: &EntityId,
        criteria: Criteria,
    ) -> BoxFuture<'static, Result<Option<Snapshot>, SnapshotError>> {
        if self.access == (Access::ReadOnly { snapshots: false }) {
            return Box::pin(ready(Ok(None)));
        }
        if let Some(mut faults) = self.faults()
            && faults.loads > 0
        {
            faults.loads -= 1;
            return Box::pin(ready(Err(planted("loading"))));
        }
        self.stores.snapshots.load(entity, criteria)
    }

    fn delete(
        &self,
        entity: &EntityId,
        criteria: Criteria,
    ) -> BoxFuture<'static, Result<u64, SnapshotError>> {
        if self.is_read_only() {
            return Box::pin(ready(Err(SnapshotError::Closed)));
        }
        self.stores.snapshots.delete(entity, criteria)
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        Box::pin(ready(()))
    }
}
