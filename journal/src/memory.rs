//! An in-memory journal, for tests and as the reference implementation.
//!
//! Mutations (append, claim, delete) are *accepted* in call order and *committed* in the same
//! order, immediately unless commits are [held](MemoryJournal::hold). Accepted state determines
//! what may be submitted next, and reads see committed state. One caller at a time commits on
//! behalf of all, so completions are delivered in commit order.

mod state;

use std::{
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use futures_util::{
    StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};

use self::state::{Fault, Op, Shard, State};
use crate::{
    check::{check_batch, check_together},
    error::JournalError,
    follow::{Filter, Page, Pages},
    id::{EntityId, Position, Seq, ShardId, Term},
    journal::{
        Ack, AppendDone, AtomicAppendCallback, Backpressure, Deletions, Head, Journal, OnDisk,
        Parts, PastEnd, Pending, RecordChunks, ReplayRange, SingleNode,
    },
    purger::Purger,
    record::{AppendBatch, EventRecord, Limits},
    shard_map::SharedShardMap,
    wait::until,
};

/// Number of records per chunk of a replay or tail.
const CHUNK_RECORDS: usize = 256;

/// An in-memory [`Journal`]. It provides every guarantee of the trait except durability: its
/// contents are lost when it is dropped.
///
/// Tests can make it [hold](Self::hold) commits, simulate a [full disk](Self::set_full), and fail
/// the next [appends](Self::fail_appends), [acknowledgements](Self::lose_acks) or
/// [reads](Self::fail_reads).
pub struct MemoryJournal {
    inner: Arc<Inner>,
    map: SharedShardMap,
}

struct Inner {
    limits: Limits,
    shards: u16,
    state: Mutex<State>,
    full: AtomicBool,
    /// Wakes tail readers on new records and on shutdown.
    changed: Notify,
}

impl MemoryJournal {
    /// Creates an empty journal with `shards` shards (at least one).
    #[must_use]
    pub fn new(shards: u16, limits: Limits) -> Arc<MemoryJournal> {
        let shards = shards.max(1);
        let state =
            State { shards: (0..shards).map(|_| Shard::default()).collect(), ..State::default() };
        let state = Mutex::new(state);
        let full = AtomicBool::new(false);
        let inner = Inner { limits, shards, state, full, changed: Notify::new() };
        Arc::new(MemoryJournal { inner: Arc::new(inner), map: SharedShardMap::new(shards) })
    }

    /// Pauses commits. Appends, claims and deletes are accepted or rejected as usual, but they do
    /// not complete and are invisible to reads until [`release`](Self::release) is called.
    pub fn hold(&self) {
        self.inner.lock().held = true;
    }

    /// Commits the held operations in order and resumes normal operation.
    pub fn release(&self) {
        self.inner.lock().held = false;
        self.inner.commit_queue();
    }

    /// Returns the number of appends, claims and deletes that are accepted but not committed.
    #[must_use]
    pub fn held(&self) -> usize {
        self.inner.lock().queue.len()
    }

    /// Starts or stops simulating a full disk.
    ///
    /// While the disk is full, batches are rejected with [`JournalError::DiskFull`], which
    /// [`shortage`](Journal::shortage) reports in advance. Accepted writes still commit, and reads
    /// still work.
    pub fn set_full(&self, full: bool) {
        self.inner.full.store(full, Ordering::Release);
    }

    /// Makes the next `n` batches fail with `error` at commit time, without being written. Batches
    /// that fail for another reason are not counted.
    pub fn fail_appends(&self, n: usize, error: JournalError) {
        self.inner.add_faults(n, error, false);
    }

    /// Commits the next `n` batches but reports `error` to their writers. Use an error whose
    /// outcome is [unknown](crate::CommitStatus::Unknown).
    pub fn lose_acks(&self, n: usize, error: JournalError) {
        self.inner.add_faults(n, error, true);
    }

    /// Makes the next `n` calls to [`replay`](Journal::replay) and [`head_from`](Journal::head_from)
    /// return `error`.
    pub fn fail_reads(&self, n: usize, error: JournalError) {
        self.inner.lock().read_faults.extend(std::iter::repeat_n(error, n));
    }
}

impl Drop for MemoryJournal {
    fn drop(&mut self) {
        self.inner.close();
    }
}

/// Erased and deleted events are dropped when that commits, so nothing is left to purge.
impl Purger for MemoryJournal {
    fn registered(&self, shard: ShardId) -> Pending<Seq> {
        Box::pin(std::future::ready(self.inner.read(shard, |shard| shard.registered)))
    }

    fn purge(&self, _: Vec<(EntityId, Seq)>) -> Pending<u64> {
        Box::pin(std::future::ready(self.inner.lock().check_open().map(|()| 0)))
    }
}

/// Gives callers the methods of `dyn Journal`.
impl Deref for MemoryJournal {
    type Target = dyn Journal;

    fn deref(&self) -> &dyn Journal {
        self
    }
}

impl SingleNode for MemoryJournal {}

impl Journal for MemoryJournal {
    fn parts(&self) -> Parts<'_> {
        Parts { purger: Some(self), ..Parts::new(self) }
    }

    fn limits(&self) -> Limits {
        self.inner.limits
    }

    fn shard_map(&self) -> SharedShardMap {
        self.map.clone()
    }

    fn claim(&self, shard: ShardId) -> Pending<Term> {
        self.inner.complete(self.inner.accept_claim(shard))
    }

    fn shortage(&self, _: ShardId) -> Option<Backpressure> {
        self.inner.check_disk_space().err().map(|error| Backpressure { bytes: 0, error })
    }

    fn submit_batch(&self, batch: AppendBatch, _: Ack, _: Option<OnDisk>, done: AppendDone) {
        if let Some((error, done)) = self.inner.accept_append(batch, done) {
            done(Err(error));
        }
        self.inner.commit_queue();
    }

    fn submit_all(&self, batches: Vec<AppendBatch>, done: AtomicAppendCallback) {
        if let Some((error, done)) = self.inner.accept_atomic_append(batches, done) {
            done(Err(error));
        }
        self.inner.commit_queue();
    }

    fn replay(&self, entity: &EntityId, range: ReplayRange) -> RecordChunks {
        let read = self.inner.lock().read(entity, |stream| stream.range(range));
        match read {
            Ok(records) => chunks(records.unwrap_or_default()),
            Err(error) => one_error(error),
        }
    }

    fn head_from(&self, entity: &EntityId, _: Seq) -> Pending<Head> {
        let head = self.inner.lock().read(entity, |stream| stream.head);
        Box::pin(async move { Ok(head?.unwrap_or_default()) })
    }

    fn delete(&self, entity: &EntityId, to: Seq, epoch: Term, past_end: PastEnd) -> Pending<()> {
        self.inner.complete(self.inner.accept_delete(
            entity,
            (to, past_end == PastEnd::Skip),
            epoch,
        ))
    }

    fn deletions(&self, shard: ShardId) -> Deletions {
        match self.inner.read(shard, Shard::deletions) {
            Ok(found) => stream::iter(found).chunks(CHUNK_RECORDS).map(Ok).boxed(),
            Err(error) => one_error(error),
        }
    }

    fn entities(
        &self,
        shard: ShardId,
        after: Option<&EntityId>,
        max: usize,
    ) -> Pending<Vec<EntityId>> {
        Box::pin(std::future::ready(self.inner.read(shard, |shard| shard.entities(after, max))))
    }

    fn follow(&self, shard: ShardId, filter: Filter, after: Position) -> Pages {
        if let Err(error) = self.inner.read(shard, Shard::end) {
            return one_error(error);
        }
        let from = (self.inner.clone(), filter, after);
        stream::unfold(from, move |(inner, filter, after)| async move {
            let page = inner.next_page(shard, &filter, after).await?;
            let after = page.through;
            Some((Ok(page), (inner, filter, after)))
        })
        .boxed()
    }

    fn end(&self, shard: ShardId) -> Pending<Position> {
        Box::pin(std::future::ready(self.inner.read(shard, Shard::end)))
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        self.inner.close();
        let inner = self.inner.clone();
        Box::pin(async move { inner.all_committed().await })
    }
}

/// Acceptance: the decisions made at call time.
impl Inner {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn check_shard(&self, shard: ShardId) -> Result<(), JournalError> {
        if shard.0 < self.shards {
            return Ok(());
        }
        Err(JournalError::UnknownShard { shard, shards: self.shards })
    }

    /// Applies a function to a shard. Fails if the journal is closed or has no such shard.
    fn read<T>(&self, shard: ShardId, read: impl FnOnce(&Shard) -> T) -> Result<T, JournalError> {
        let state = self.lock();
        state.check_open()?;
        self.check_shard(shard)?;
        Ok(read(&state.shards[usize::from(shard.0)]))
    }

    fn check_disk_space(&self) -> Result<(), JournalError> {
        if !self.full.load(Ordering::Acquire) {
            return Ok(());
        }
        Err(JournalError::DiskFull { message: "simulated full disk".into() })
    }

    fn accept_claim(&self, shard: ShardId) -> Result<oneshot::Receiver<Term>, JournalError> {
        let mut state = self.lock();
        state.check_open()?;
        self.check_shard(shard)?;
        let current = &mut state.shards[usize::from(shard.0)].term;
        current.0 += 1;
        let term = *current;
        let (done, committed) = oneshot::channel();
        state.queue.push_back(Op::Claim { shard, term, done });
        Ok(committed)
    }

    fn accept_delete(
        &self,
        entity: &EntityId,
        (to, skips): (Seq, bool),
        epoch: Term,
    ) -> Result<oneshot::Receiver<()>, JournalError> {
        let mut state = self.lock();
        state.check_open()?;
        state.check_epoch(entity, epoch)?;
        let (done, committed) = oneshot::channel();
        if skips {
            state.accept_skip(entity, to);
        }
        state.queue.push_back(Op::Delete { entity: entity.clone(), to, skips, done });
        Ok(committed)
    }

    /// Accepts a batch, or returns the error and the callback so that it can be called outside the
    /// lock.
    fn accept_append(
        &self,
        batch: AppendBatch,
        done: AppendDone,
    ) -> Option<(JournalError, AppendDone)> {
        let mut state = self.lock();
        let checked = state
            .check_open()
            .and_then(|()| check_batch(&batch, &self.limits))
            .and_then(|()| self.check_disk_space())
            .and_then(|()| state.check_epoch(&batch.entity, batch.epoch))
            .and_then(|()| state.check_seq(&batch));
        if let Err(error) = checked {
            return Some((error, done));
        }
        let failures = state.accept_seq(&batch);
        state.queue.push_back(Op::Append { batch, failures, done });
        None
    }

    /// Like [`accept_append`](Self::accept_append), for an atomic append.
    fn accept_atomic_append(
        &self,
        batches: Vec<AppendBatch>,
        done: AtomicAppendCallback,
    ) -> Option<(JournalError, AtomicAppendCallback)> {
        let mut state = self.lock();
        let checked = state
            .check_open()
            .and_then(|()| check_together(&batches, &self.limits, self.shards))
            .and_then(|()| {
                batches.iter().try_for_each(|batch| {
                    self.check_disk_space()?;
                    state.check_epoch(&batch.entity, batch.epoch)?;
                    state.check_seq(batch)
                })
            });
        if let Err(error) = checked {
            return Some((error, done));
        }
        let accepted = batches.into_iter().map(|batch| {
            let failures = state.accept_seq(&batch);
            (batch, failures)
        });
        let batches = accepted.collect();
        state.queue.push_back(Op::Together { batches, done });
        None
    }

    fn add_faults(&self, n: usize, error: JournalError, written: bool) {
        let faults = (0..n).map(|_| Fault { error: error.clone(), written });
        self.lock().append_faults.extend(faults);
    }

    fn close(&self) {
        let mut state = self.lock();
        state.closed = true;
        state.held = false;
        drop(state);
        self.commit_queue();
    }
}

/// Committing, and waiting for commits.
impl Inner {
    /// Commits the queued entries in order and runs each callback outside the lock. Returns
    /// immediately if a commit loop is already running, including when a callback submits.
    fn commit_queue(&self) {
        let mut state = self.lock();
        if state.committing {
            return;
        }
        state.committing = true;
        while !state.held
            && let Some(op) = state.queue.pop_front()
        {
            let complete = state.commit(op);
            drop(state);
            self.changed.notify_waiters();
            complete();
            state = self.lock();
        }
        state.committing = false;
        drop(state);
        // Tails end when the journal is closed and nothing is left to commit.
        self.changed.notify_waiters();
    }

    /// Commits the queue, and returns a future for the result of an accepted operation.
    fn complete<T: Send + 'static>(
        &self,
        accepted: Result<oneshot::Receiver<T>, JournalError>,
    ) -> Pending<T> {
        self.commit_queue();
        Box::pin(async move { accepted?.await.map_err(|_| JournalError::Closed) })
    }

    /// Waits until the queue is empty and every completion has been called.
    async fn all_committed(&self) {
        until(&self.changed, || {
            let state = self.lock();
            (state.queue.is_empty() && !state.committing).then_some(())
        })
        .await;
    }

    /// Waits for the next page. Returns `None` once the journal has shut down.
    async fn next_page(&self, shard: ShardId, filter: &Filter, after: Position) -> Option<Page> {
        until(&self.changed, || {
            let state = self.lock();
            let shard = &state.shards[usize::from(shard.0)];
            if shard.end() <= after {
                return (state.closed && state.queue.is_empty()).then_some(None);
            }
            let chunk = shard.records_after(after, CHUNK_RECORDS);
            let is_last = chunk.len() < CHUNK_RECORDS;
            let page = Page::of(chunk, filter);
            Some(Some(if is_last { Page { through: shard.end(), ..page } } else { page }))
        })
        .await
    }
}

fn chunks(records: Vec<Arc<EventRecord>>) -> RecordChunks {
    stream::iter(records).map(Arc::unwrap_or_clone).chunks(CHUNK_RECORDS).map(Ok).boxed()
}

fn one_error<T: Send + 'static>(
    error: JournalError,
) -> BoxStream<'static, Result<T, JournalError>> {
    stream::iter([Err(error)]).boxed()
}
