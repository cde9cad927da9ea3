//! The `Journal` trait: the framework's interface to event storage.
//!
//! [`MemoryJournal`](crate::memory::MemoryJournal) stores events in memory, and
//! [`LogJournal`](crate::LogJournal) stores them in files. Both pass the suite in
//! [`crate::contract`], as must any other implementation.

mod import;

use futures_util::{
    StreamExt, TryStreamExt,
    future::{self, BoxFuture},
    stream::{self, BoxStream},
};
use tokio::sync::oneshot;

pub use self::import::Imported;
use crate::{
    changes::{Changes, Hold},
    encryption::KeyUsage,
    error::JournalError,
    follow::{Backlog, Filter, Pages, pages_of},
    id::{EntityId, Position, Seq, ShardId, Term},
    purger::Purger,
    record::RequestSearch,
    record::{AppendBatch, EventRecord, Limits},
    scrub::ScrubStatus,
    shard_map::SharedShardMap,
    stats::JournalStats,
    transport::Member,
};

/// The durability level at which a batch is acknowledged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Ack {
    /// Acknowledge once the batch is on the disks of a quorum of the shard's voters. An
    /// acknowledged batch is never lost as long as a quorum of disks survives.
    #[default]
    Quorum,
    /// Acknowledge once the batch is on the disks of all of the shard's voters. While any voter is
    /// unreachable, appends fail with an error whose outcome is unknown.
    All,
    /// Acknowledge once the batch is on this node's disk, without waiting for replication. Recently
    /// acknowledged batches are **lost** if this node dies before other nodes have them. Use this
    /// only for data that you can afford to lose.
    Leader,
}

/// The owner of a shard, which runs its entities, as seen from this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ownership {
    /// This node owns the shard. It may [`claim`](Journal::claim) the shard and then write to it.
    /// Each new leadership has a higher term.
    Mine {
        /// The term of the leadership.
        term: Term,
    },
    /// Another node owns the shard, or no owner is known because an election is in progress or this
    /// node has lost contact with the quorum.
    Other {
        /// The current leader, if known.
        leader: Option<Member>,
    },
}

/// A stream of ownership changes that starts with the current state of every shard.
pub type Ownerships = BoxStream<'static, (ShardId, Ownership)>;

/// The location of a committed batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Appended {
    /// The sequence number of the batch's last event.
    pub last_seq: Seq,
    /// The position of the batch's last event.
    pub position: Position,
}

/// A temporary limit on the batch size that a journal accepts (backpressure). See
/// [`Journal::shortage`].
#[derive(Debug, Clone)]
pub struct Backpressure {
    /// Size of the largest batch that is currently accepted, as counted by
    /// [`batch_bytes`](crate::check::batch_bytes).
    pub bytes: usize,
    /// The error returned for a larger batch, which is not written.
    pub error: JournalError,
}

impl Backpressure {
    /// Returns whether the cause is a lack of disk space rather than a full write queue.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        !matches!(self.error, JournalError::Busy { .. })
    }
}

/// A callback that receives the result of a batch. It is called once, in commit order within a
/// shard, on the journal's own thread, so it must be fast and must not block.
pub type AppendDone = Box<dyn FnOnce(Result<Appended, JournalError>) + Send>;

/// A callback that receives the result of an atomic append: the location of each batch in
/// submission order, or the reason that none was committed. The rules of [`AppendDone`] apply.
pub type AtomicAppendCallback = Box<dyn FnOnce(Result<Vec<Appended>, JournalError>) + Send>;

/// A stream of records in non-empty chunks of bounded size. An error ends the stream.
pub type RecordChunks = BoxStream<'static, Result<Vec<EventRecord>, JournalError>>;

/// A stream of entities, each with the sequence number up to which its events are deleted, in
/// non-empty chunks of bounded size. An error ends the stream.
pub type Deletions = BoxStream<'static, Result<Vec<(EntityId, Seq)>, JournalError>>;

/// An entity and the name of its newest event. See [`Journal::entities_with_last_event`].
pub type ListedEntity = (EntityId, Option<std::sync::Arc<str>>);

/// Metadata of an entity's stream that is available without reading its events.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Head {
    /// The sequence number of the newest event, even if it is deleted. Zero if the entity never had
    /// an event.
    pub last_seq: Seq,
    /// Events up to and including this sequence number are deleted.
    pub deleted_to: Seq,
}

impl Head {
    /// The head of an [erased](crate::erasure) entity. No batch can follow it.
    pub const ERASED: Head = Head { last_seq: Seq::MAX, deleted_to: Seq::MAX };
}

/// The range of an entity's events to replay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplayRange {
    /// The first sequence number.
    pub from: Seq,
    /// The last sequence number, inclusive.
    pub to: Seq,
    /// The maximum number of events.
    pub max: u64,
}

impl ReplayRange {
    /// All events.
    pub const ALL: ReplayRange = ReplayRange { from: Seq(1), to: Seq::MAX, max: u64::MAX };

    /// Returns the range of all events starting at `from`.
    #[must_use]
    pub fn from(from: Seq) -> Self {
        ReplayRange { from, ..Self::ALL }
    }
}

/// Storage for the events of entities.
///
/// Every implementation guarantees the following:
///
/// - A batch is written atomically and acknowledged only after it is durable (or stored, for the
///   in-memory journal). Its events follow the expected sequence number without a gap.
/// - Batches of one entity take effect in the order of the calls to [`submit`](Journal::submit),
///   and may be pipelined. If one fails, later batches for the same entity also fail, with
///   [`JournalError::WrongExpectedSeq`] or the same error.
/// - A batch whose epoch is older than the shard's latest [`claim`](Journal::claim) is rejected.
/// - A read sees everything that was committed before it was called, and never sees uncommitted
///   data.
///
/// # Wrapping a journal
///
/// A wrapper implements the required methods and [`inner`](Journal::inner). Its other methods then
/// behave in one of two ways, unless it overrides them:
///
/// - The *derived* methods call the wrapper's own methods, so that the wrapper sees every batch and
///   every replayed or tailed record. They are [`submit`](Journal::submit),
///   [`submit_early`](Journal::submit_early), [`append`](Journal::append),
///   [`append_all`](Journal::append_all), [`import`](Journal::import),
///   [`head_from`](Journal::head_from), [`find_requests`](Journal::find_requests),
///   [`finds_requests_quickly`](Journal::finds_requests_quickly),
///   [`entities_with_last_event`](Journal::entities_with_last_event),
///   [`few_entities`](Journal::few_entities), [`follow`](Journal::follow)
///   and [`backlog`](Journal::backlog). A wrapper that does not intercept their data can forward
///   them too, because the wrapped journal may have faster versions.
/// - All others are *capabilities*, and go straight to the wrapped journal. The defaults that they
///   describe apply only if there is none. A wrapper that alters ids or records must override those
///   that carry them, such as [`skip_to`](Journal::skip_to) and [`changes`](Journal::changes).
///   One that overrides [`barrier`](Journal::barrier) or [`confirm`](Journal::confirm) must check
///   whether the other of the two, and [`is_confirmed`](Journal::is_confirmed), still hold.
pub trait Journal: Send + Sync + 'static {
    /// Returns the journal that this one [wraps](Journal#wrapping-a-journal), whose capabilities it
    /// then has too. Defaults to `None`.
    fn inner(&self) -> Option<&dyn Journal> {
        None
    }

    /// Returns the limits on a batch.
    fn limits(&self) -> Limits;

    /// Returns the number of shards, which each split increases.
    fn shards(&self) -> u16;

    /// Returns the mapping from entities to shards. The default suits a journal that never splits
    /// a shard.
    fn shard_map(&self) -> SharedShardMap {
        match self.inner() {
            Some(inner) => inner.shard_map(),
            None => SharedShardMap::new(self.shards()),
        }
    }

    /// Installs and returns a new writer epoch for a shard, which is at least 1. From then on, the
    /// journal rejects writers that use an earlier epoch.
    fn claim(&self, shard: ShardId) -> BoxFuture<'static, Result<Term, JournalError>>;

    /// Returns the current backpressure, if the disk or the write queue is full.
    ///
    /// A caller that advances its state speculatively checks this first, because a later rejection
    /// forces it to discard that state. It is called for every command, so the common `None` case
    /// must be lock-free. A batch may still be rejected after `None` was returned.
    fn shortage(&self, shard: ShardId) -> Option<Backpressure> {
        self.inner()?.shortage(shard)
    }

    /// Submits a batch and calls `done` when it is committed or rejected, possibly before this
    /// method returns. Batches are ordered by call order.
    fn submit(&self, batch: AppendBatch, done: AppendDone) {
        self.submit_with(batch, Ack::Quorum, done);
    }

    /// Like [`submit`](Journal::submit), with a chosen acknowledgement level. A single-node journal
    /// treats all levels the same.
    fn submit_with(&self, batch: AppendBatch, ack: Ack, done: AppendDone);

    /// Submits batches for several entities of one shard as an **atomic append**: either all are
    /// committed, in one entry of the shard's log, or none is.
    ///
    /// If any batch has a stale epoch or a wrong expected sequence number, every replica rejects
    /// all of them, and `done` receives that batch's error. Otherwise this behaves like
    /// [`submit`](Self::submit): each batch is ordered among its entity's other batches, and if the
    /// append is rejected, so are later batches for these entities.
    ///
    /// There may be at most [`MAX_TOGETHER`](crate::record::MAX_TOGETHER) batches, each for a
    /// different entity, and together they must be within the limits of one batch (see
    /// [`check_together`](crate::check::check_together)). Duplicate requests are not detected here,
    /// and fail with [`JournalError::WrongExpectedSeq`]. An empty list succeeds immediately.
    fn submit_all(&self, batches: Vec<AppendBatch>, done: AtomicAppendCallback);

    /// Like [`submit_all`](Journal::submit_all), but returns a future.
    ///
    /// The batches are submitted by the call, not by the first poll, and dropping the future does
    /// not cancel them.
    fn append_all(
        &self,
        batches: Vec<AppendBatch>,
    ) -> BoxFuture<'static, Result<Vec<Appended>, JournalError>> {
        outcome_of(|done| self.submit_all(batches, done))
    }

    /// Waits until reads on this node see everything that was committed on any node before the
    /// call, which makes them linearizable. Returns a lower bound on the position that they
    /// reflect. Without a barrier, reads may be stale.
    fn barrier(&self, shard: ShardId) -> BoxFuture<'static, Result<Position, JournalError>> {
        match self.inner() {
            Some(inner) => inner.barrier(shard),
            None => Box::pin(future::ready(Ok(Position::ZERO))),
        }
    }

    /// Confirms that, at some point after the call, `epoch` was current and this node had all
    /// committed entries.
    ///
    /// No other node has then written to the shard, so the in-memory state of the owner under
    /// `epoch` matches the committed state. The owner may use it to serve a read that arrived
    /// before the call.
    ///
    /// An implementation whose leader can change must check the epoch *after* its
    /// [`barrier`](Journal::barrier), because leadership may have been lost and regained in
    /// between.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError::StaleEpoch`] if another owner was installed, or any error of the
    /// barrier.
    fn confirm(&self, shard: ShardId, epoch: Term) -> BoxFuture<'static, Result<(), JournalError>> {
        if let Some(inner) = self.inner() {
            return inner.confirm(shard, epoch);
        }
        let barrier = self.barrier(shard);
        Box::pin(async move { barrier.await.map(|_| ()) })
    }

    /// Returns `true` if a call to [`confirm`](Journal::confirm) is known to succeed without
    /// contacting another node. `false` is inconclusive.
    fn is_confirmed(&self, shard: ShardId, epoch: Term) -> bool {
        self.inner().is_some_and(|inner| inner.is_confirmed(shard, epoch))
    }

    /// Returns whether the owner of a shard may serve reads without [confirming](Journal::confirm)
    /// its epoch, provided that its process is not paused. Defaults to `true`.
    fn has_lease(&self, shard: ShardId) -> bool {
        self.inner().is_none_or(|inner| inner.has_lease(shard))
    }

    /// Returns how much longer the previous owner of a shard may still consider itself the owner.
    ///
    /// That node can no longer write or read. Work that must run on only one node at a time, such
    /// as a singleton, has to wait this long. Defaults to zero.
    fn overlap(&self, shard: ShardId) -> std::time::Duration {
        self.inner().map_or(std::time::Duration::ZERO, |inner| inner.overlap(shard))
    }

    /// Returns how much longer writes under an epoch wait for this node's ownership to return, after
    /// it has lapsed without another owner being known. Zero means that the epoch has ended.
    ///
    /// If the ownership returns and this is still not zero, the owner may continue under the epoch.
    /// Work that must run on only one node at a time has to stop meanwhile. Defaults to zero.
    fn grace(&self, shard: ShardId, epoch: Term) -> std::time::Duration {
        self.inner().map_or(std::time::Duration::ZERO, |inner| inner.grace(shard, epoch))
    }

    /// Charges a step of background work to the budget that all such work on this node shares, and
    /// returns how long to pause before the next step. Urgent work may ignore the result, and then
    /// delays the other work instead. Defaults to zero.
    fn rest_after(&self, worked: std::time::Duration) -> std::time::Duration {
        self.inner().map_or(std::time::Duration::ZERO, |inner| inner.rest_after(worked))
    }

    /// Lets the journal replace a shard's owner before that node's ownership has expired. The
    /// caller must respect [`overlap`](Journal::overlap) and [`has_lease`](Journal::has_lease), so
    /// a wrapper that overrides those must override this method too. Defaults to doing nothing.
    fn enable_early_elections(&self) {
        if let Some(inner) = self.inner() {
            inner.enable_early_elections();
        }
    }

    /// Returns whether this node has a replica of the shard, in which case local reads reflect the
    /// committed state as of some point in time.
    fn has_replica(&self, shard: ShardId) -> bool {
        match self.inner() {
            Some(inner) => inner.has_replica(shard),
            None => shard.0 < self.shards(),
        }
    }

    /// Makes a read of an entity from this node's replica monotonic. Call it before the read, and
    /// await the result afterwards. Later reads then see at least the same events, even after a
    /// crash. It needs no other node. Defaults to succeeding at once.
    ///
    /// # Errors
    ///
    /// Fails if the replica may lack events that it had earlier, or cannot write to its disk.
    fn monotonic_read(&self, entity: &EntityId) -> BoxFuture<'static, Result<(), JournalError>> {
        match self.inner() {
            Some(inner) => inner.monotonic_read(entity),
            None => Box::pin(future::ready(Ok(()))),
        }
    }

    /// Returns a stream of the current and future owners of all shards. A single-node journal
    /// always reports this node with term 0, which means that ownership never changes.
    fn ownerships(&self) -> Ownerships {
        if let Some(inner) = self.inner() {
            return inner.ownerships();
        }
        let mine = (0..self.shards()).map(|n| (ShardId(n), Ownership::Mine { term: Term(0) }));
        stream::iter(mine.collect::<Vec<_>>()).chain(stream::pending()).boxed()
    }

    /// Waits until the journal has stopped permanently and returns the reason: a failed write or
    /// fsync, or a shutdown.
    ///
    /// The journal's user must stop too, even if it is idle. A replica that only follows serves no
    /// requests, so its failure would otherwise show only as a missing member of the quorum.
    fn stopped(&self) -> BoxFuture<'static, JournalError> {
        match self.inner() {
            Some(inner) => inner.stopped(),
            None => Box::pin(future::pending()),
        }
    }

    /// Like [`submit`](Journal::submit), but returns a future.
    ///
    /// The batch is submitted by the call, not by the first poll, and dropping the future does not
    /// cancel it.
    fn append(&self, batch: AppendBatch) -> BoxFuture<'static, Result<Appended, JournalError>> {
        outcome_of(|done| self.submit(batch, done))
    }

    /// Returns an entity's events in order, excluding deleted ones. The stream is empty if the
    /// entity has no events.
    ///
    /// A replay reflects one moment between the call and its first chunk. A later deletion does not
    /// affect it, because the events that it returns must not have a gap.
    fn replay(&self, entity: &EntityId, range: ReplayRange) -> RecordChunks;

    /// Returns the records that [match](RequestSearch::matches) a search, in any order. Deleted
    /// events are left out. If an id was used more than once, its earlier uses may be left out too.
    ///
    /// An entity calls this for most commands with a request id, once it has more such requests
    /// than it keeps in memory. The default replays the whole range, so a journal with busy entities
    /// needs an index, and a wrapper should forward this method if it can.
    fn find_requests(
        &self,
        search: RequestSearch,
    ) -> BoxFuture<'static, Result<Vec<EventRecord>, JournalError>> {
        let range = ReplayRange { to: search.to, ..ReplayRange::from(search.from) };
        let chunks = self.replay(&search.entity, range);
        let matching = move |mut records: Vec<EventRecord>| {
            records.retain(|record| search.matches(record));
            records
        };
        Box::pin(chunks.map_ok(matching).try_concat())
    }

    /// Returns whether [`find_requests`](Self::find_requests) usually takes only microseconds.
    /// Entities then keep fewer requests in memory. Defaults to `false`, also in a wrapper.
    fn finds_requests_quickly(&self) -> bool {
        false
    }

    /// Returns the entity's highest sequence number and the sequence number up to which its events
    /// are deleted.
    fn head(&self, entity: &EntityId) -> BoxFuture<'static, Result<Head, JournalError>>;

    /// Like [`head`](Self::head), but `deleted_to` may be too low if it is below `from`. A journal
    /// then need not read the entity's older history.
    fn head_from(
        &self,
        entity: &EntityId,
        from: Seq,
    ) -> BoxFuture<'static, Result<Head, JournalError>> {
        let _ = from;
        self.head(entity)
    }

    /// Durably deletes the entity's events up to and including `to`, or up to its last event if
    /// `to` is greater. The highest sequence number is preserved, and disk space is reclaimed
    /// later.
    fn delete_to(
        &self,
        entity: &EntityId,
        to: Seq,
        epoch: Term,
    ) -> BoxFuture<'static, Result<(), JournalError>>;

    /// Returns the entities of a shard that have deleted events, in any order, each with the
    /// sequence number up to which they are deleted. These entities cannot be recovered from events
    /// alone. Concurrent deletions may be missing.
    fn deletions(&self, shard: ShardId) -> Deletions;

    /// Lists up to `max` entities of a shard, ordered by [`hash64`](EntityId::hash64) and then by
    /// id.
    ///
    /// The list starts after `after`, which need not exist, or at the beginning. It is shorter than
    /// `max` only if there are no more entities. An entity is listed from its first event onwards,
    /// even if all its events are deleted.
    fn entities(
        &self,
        shard: ShardId,
        after: Option<&EntityId>,
        max: usize,
    ) -> BoxFuture<'static, Result<Vec<EntityId>, JournalError>>;

    /// Lists entities like [`entities`](Journal::entities). Those of `kind` come with the name of
    /// their newest event, which may be missing if that event is deleted or damaged.
    fn entities_with_last_event<'a>(
        &'a self,
        shard: ShardId,
        kind: &'a str,
        after: Option<&'a EntityId>,
        max: usize,
    ) -> BoxFuture<'a, Result<Vec<ListedEntity>, JournalError>> {
        Box::pin(async move {
            let mut listed = Vec::new();
            for entity in self.entities(shard, after, max).await? {
                let mut name = None;
                if entity.kind() == kind {
                    let last = ReplayRange::from(self.head_from(&entity, Seq::MAX).await?.last_seq);
                    name = match self.replay(&entity, last).next().await {
                        None | Some(Err(JournalError::Corrupt(_))) => None,
                        Some(records) => records?.pop().map(|record| record.event.name),
                    };
                }
                listed.push((entity, name));
            }
            Ok(listed)
        })
    }

    /// Returns all of a shard's [`entities`](Journal::entities) that match a filter without tags and
    /// times, in the same order, if they are few and an index finds them. Defaults to `None`, also in
    /// a wrapper. The names in [`Filter::always`] add the entities that have such an event, and all
    /// that have deleted any event.
    fn few_entities(&self, shard: ShardId, filter: Filter) -> BoxFuture<'_, Option<Vec<EntityId>>> {
        let _ = (shard, filter);
        Box::pin(future::ready(None))
    }

    /// Streams a shard's records after position `after`, once each and in commit order. The stream
    /// waits for new records and ends when the journal shuts down.
    ///
    /// Deleted events are skipped: a chunk has no event whose deletion completed before that chunk
    /// was requested, even if the stream was created earlier.
    fn tail(&self, shard: ShardId, after: Position) -> RecordChunks;

    /// Returns how many of the journal's files are encrypted under each master key, or under none.
    /// Must not block.
    fn key_usage(&self) -> Vec<KeyUsage> {
        self.inner().map_or_else(Vec::new, Journal::key_usage)
    }

    /// Returns a number that identifies this node's copy of the journal, and changes if that is
    /// created again. Defaults to `None`.
    fn storage_id(&self) -> Option<u64> {
        self.inner()?.storage_id()
    }

    /// Returns the status of the journal's background scrub, or `None` if it has none.
    fn scrub_status(&self) -> Option<ScrubStatus> {
        self.inner()?.scrub_status()
    }

    /// Starts a pass of the scrub now, or as soon as the current one is complete. Returns `false`
    /// if the journal has no scrub or it is disabled.
    fn start_scrub(&self) -> bool {
        self.inner().is_some_and(Journal::start_scrub)
    }

    /// Returns the journal's purger if it implements [erasure](crate::erasure). The default returns
    /// `None`.
    fn purger(&self) -> Option<&dyn Purger> {
        self.inner()?.purger()
    }

    /// Returns the journal's tiered history, if that is turned on or still has events.
    fn tier(&self) -> Option<&dyn crate::tier::Tier> {
        self.inner()?.tier()
    }

    /// Returns the journal's directory, which knows whether it is a copy.
    #[doc(hidden)]
    fn directory(&self) -> Option<std::sync::Arc<dyn crate::origin::Directory>> {
        self.inner()?.directory()
    }

    /// Stops accepting writes, completes the accepted ones, and closes all files. Later calls fail
    /// with [`JournalError::Closed`].
    fn shutdown(&self) -> BoxFuture<'static, ()>;

    /// Returns the journal's statistics, or `None` if it keeps none. Must not block.
    fn stats(&self) -> Option<JournalStats> {
        self.inner()?.stats()
    }

    /// Like [`delete_to`](Journal::delete_to), but if `to` is after the entity's last event, the
    /// entity continues from there as if it had had the events in between.
    ///
    /// In a cluster, every member must support level 4. The default returns
    /// [`JournalError::Unavailable`].
    fn skip_to(
        &self,
        entity: &EntityId,
        to: Seq,
        epoch: Term,
    ) -> BoxFuture<'static, Result<(), JournalError>> {
        if let Some(inner) = self.inner() {
            return inner.skip_to(entity, to, epoch);
        }
        Box::pin(future::ready(Err(unsupported(self.shard_map().of(entity), "skip events"))))
    }

    /// Writes records of one shard in order, keeping their sequence numbers, timestamps and
    /// requests. They get new positions.
    ///
    /// A record whose sequence number is already taken is skipped without comparing it, so a failed
    /// import can be repeated. The events before a gap are [deleted](Journal::skip_to). Nothing
    /// else may write to the same entities meanwhile.
    fn import(
        &self,
        records: Vec<EventRecord>,
        epoch: Term,
    ) -> BoxFuture<'_, Result<Imported, JournalError>> {
        Box::pin(import::import(self, records, epoch))
    }

    /// Like [`submit`](Journal::submit), and calls `on_disk` at the point at which [`Ack::Leader`]
    /// would acknowledge the batch. `done` still reports whether it commits.
    ///
    /// `on_disk` may never be called, and the default never calls it. The rules of [`AppendDone`]
    /// apply to it.
    fn submit_early(
        &self,
        batch: AppendBatch,
        on_disk: Box<dyn FnOnce() + Send>,
        done: AppendDone,
    ) {
        drop(on_disk);
        self.submit(batch, done);
    }

    /// Waits, without a time limit, until all voters of a shard have on disk what this node had
    /// applied before the call. The default returns immediately, which suits a single-node journal.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError::OutcomeUnknown`] or [`JournalError::NotLeader`] if this node does not
    /// lead the shard until then.
    fn on_all_voters(&self, shard: ShardId) -> BoxFuture<'static, Result<(), JournalError>> {
        match self.inner() {
            Some(inner) => inner.on_all_voters(shard),
            None => Box::pin(future::ready(Ok(()))),
        }
    }

    /// Queues the writes to a shard that this node owns, instead of proposing them, until the hold
    /// ends. Writes that are already proposed continue.
    ///
    /// If all shards are held at one moment, their [positions](Hold::release) form a consistent
    /// cut: a state that a crash of all nodes at that moment could have left.
    ///
    /// # Errors
    ///
    /// Fails if this node does not own the shard. The default returns
    /// [`JournalError::Unavailable`].
    fn hold(&self, shard: ShardId) -> Result<Hold, JournalError> {
        match self.inner() {
            Some(inner) => inner.hold(shard),
            None => Err(unsupported(shard, "hold writes")),
        }
    }

    /// Reads a shard's changes after position `after`, up to `through` or about `max_bytes`.
    ///
    /// Unlike [`tail`](Journal::tail), this reports deletions, and does not filter out deleted
    /// events. `through` must come from a [`barrier`](Journal::barrier) or a hold, and be applied
    /// on this node. The default returns [`JournalError::Unavailable`].
    fn changes(
        &self,
        shard: ShardId,
        after: Position,
        through: Position,
        max_bytes: usize,
    ) -> BoxFuture<'static, Result<Changes, JournalError>> {
        match self.inner() {
            Some(inner) => inner.changes(shard, after, through, max_bytes),
            None => Box::pin(future::ready(Err(unsupported(shard, "read changes")))),
        }
    }

    /// Lists up to `max` entities that may have had events deleted after position `since`, with
    /// their deletion points. The order and the meaning of `after` are those of
    /// [`entities`](Journal::entities). The default returns [`JournalError::Unavailable`].
    fn deleted_since(
        &self,
        shard: ShardId,
        since: Position,
        after: Option<&EntityId>,
        max: usize,
    ) -> BoxFuture<'static, Result<Vec<(EntityId, Seq)>, JournalError>> {
        match self.inner() {
            Some(inner) => inner.deleted_since(shard, since, after, max),
            None => Box::pin(future::ready(Err(unsupported(shard, "read changes")))),
        }
    }

    /// Streams the records that [`tail`](Journal::tail) would, as far as they match a filter.
    ///
    /// The pages advance even if nothing matches, and reach the [`end`](Journal::end) without
    /// further writes.
    ///
    /// The default reads the records from `tail`. In a wrapper, it also reads the wrapped journal's
    /// pages, to advance past commits that have no records. It stops short of the end, until the
    /// next event, if `tail` omits the shard's last record: because the wrapper hides that record,
    /// or because it was deleted between the two reads. A wrapper should therefore forward this
    /// method if it can, which also uses the wrapped journal's indexes.
    fn follow(&self, shard: ShardId, filter: Filter, after: Position) -> Pages {
        let wrapped = self.inner().map(|inner| inner.follow(shard, Filter::default(), after));
        pages_of(self.tail(shard, after), wrapped, filter, after)
    }

    /// Returns a position at or after every record of the shard that is readable on this node, and
    /// before every later one.
    ///
    /// Queries and consistency tokens need this, so the [contract](crate::contract) requires it.
    /// The default returns [`JournalError::Unavailable`].
    fn end(&self, shard: ShardId) -> BoxFuture<'static, Result<Position, JournalError>> {
        match self.inner() {
            Some(inner) => inner.end(shard),
            None => Box::pin(future::ready(Err(unsupported(shard, "report the end of a shard")))),
        }
    }

    /// Counts the records that [`follow`](Journal::follow) would return without waiting.
    fn backlog(
        &self,
        shard: ShardId,
        filter: Filter,
        after: Position,
    ) -> BoxFuture<'static, Result<Backlog, JournalError>> {
        let end = self.end(shard);
        let mut pages = self.follow(shard, filter, after);
        Box::pin(async move {
            let end = end.await?;
            let mut at = after;
            let mut backlog = Backlog::default();
            while at < end {
                let page = pages.try_next().await?.ok_or(JournalError::Closed)?;
                backlog.oldest = backlog.oldest.or(page.records.first().map(|it| it.timestamp));
                backlog.events += page.records.len() as u64;
                at = page.through;
            }
            Ok(backlog)
        })
    }
}

/// Calls `submit` immediately, and returns a future for the result that its callback receives.
fn outcome_of<T: Send + 'static>(
    submit: impl FnOnce(Box<dyn FnOnce(Result<T, JournalError>) + Send>),
) -> BoxFuture<'static, Result<T, JournalError>> {
    let (tx, rx) = oneshot::channel();
    // The write stands even if the caller has stopped waiting.
    submit(Box::new(move |result| drop(tx.send(result))));
    let dropped = |_| Err(JournalError::FailedUnderWay { cause: "the journal was dropped".into() });
    Box::pin(async move { rx.await.unwrap_or_else(dropped) })
}

fn unsupported(shard: ShardId, what: &str) -> JournalError {
    JournalError::Unavailable { shard, reason: format!("this journal cannot {what}") }
}
