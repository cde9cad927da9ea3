//! The `Journal` trait: the framework's interface to event storage.
//!
//! [`MemoryJournal`](crate::memory::MemoryJournal) stores events in memory, and
//! [`LogJournal`](crate::LogJournal) stores them in files. Both pass the suite in
//! [`crate::contract`], as must any other implementation.

mod archive;
mod consensus;
mod forward;
mod import;
mod indexes;
mod maintenance;
mod shorthands;

use futures_util::{future::BoxFuture, stream::BoxStream};

pub(crate) use self::consensus::owned_forever;
pub use self::{
    archive::Archive,
    consensus::{Consensus, Ownership, Ownerships, SingleNode},
    import::Imported,
    indexes::Indexes,
    maintenance::Maintenance,
};
use crate::{
    error::JournalError,
    follow::{Filter, Pages},
    id::{EntityId, Position, Seq, ShardId, Term},
    purger::Purger,
    record::{AppendBatch, EventRecord, Limits},
    shard_map::SharedShardMap,
};

/// The future of a journal's operation.
pub type Pending<T> = BoxFuture<'static, Result<T, JournalError>>;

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

/// A callback for the moment at which a batch is on this node's disk. The rules of [`AppendDone`]
/// apply, but it may never be called.
pub type OnDisk = Box<dyn FnOnce() + Send>;

/// What [`Journal::delete`] does if it is to delete beyond an entity's last event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PastEnd {
    /// It deletes up to the last event.
    Stop,
    /// The entity continues from the given sequence number, as if it had had the events in between.
    Skip,
}

/// A stream of records in non-empty chunks of bounded size. An error ends the stream.
pub type RecordChunks = BoxStream<'static, Result<Vec<EventRecord>, JournalError>>;

/// A stream of entities, each with the sequence number up to which its events are deleted, in
/// non-empty chunks of bounded size. An error ends the stream.
pub type Deletions = BoxStream<'static, Result<Vec<(EntityId, Seq)>, JournalError>>;

/// An entity and the name of its newest event. See [`Indexes::entities_with_last_event`].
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

/// What a journal does besides storing events. See [`Journal::parts`].
#[derive(Clone, Copy)]
pub struct Parts<'a> {
    /// Ownership and consistent reads.
    pub consensus: &'a dyn Consensus,
    /// Without this, backups fail.
    pub archive: Option<&'a dyn Archive>,
    /// Without this, searches read the events.
    pub indexes: Option<&'a dyn Indexes>,
    /// Without this, a node refuses [erasures](crate::erasure).
    pub purger: Option<&'a dyn Purger>,
    /// A journal needs this if it has files or can fail.
    pub maintenance: Option<&'a dyn Maintenance>,
    /// A number that identifies this node's copy of the journal, and changes if that is created
    /// again. Without it, a standalone node refuses a snapshot store that was used with a journal
    /// that has one, and cannot notice the snapshots of any other.
    pub storage_id: Option<u64>,
}

impl<'a> Parts<'a> {
    /// Returns the parts of a journal that has none of the optional ones.
    #[must_use]
    pub fn new(consensus: &'a dyn Consensus) -> Self {
        let (archive, indexes, purger, maintenance) = (None, None, None, None);
        Self { consensus, archive, indexes, purger, maintenance, storage_id: None }
    }
}

/// Storage for the events of entities.
///
/// Every implementation guarantees the following:
///
/// - A batch is written atomically and acknowledged only after it is durable (or stored, for the
///   in-memory journal). Its events follow the expected sequence number without a gap.
/// - Batches of one entity take effect in the order of the calls to
///   [`submit_batch`](Journal::submit_batch), and may be pipelined. If one fails, later batches for
///   the same entity also fail, with [`JournalError::WrongExpectedSeq`] or the same error.
/// - A batch whose epoch is older than the shard's latest [`claim`](Journal::claim) is rejected.
/// - A read sees everything that was committed before it was called, and never sees uncommitted
///   data.
///
/// The trait has no defaults. Callers use it through `dyn Journal`, which has shorter forms of its
/// methods, such as `append` and `head`, and the methods of its [`Parts`].
pub trait Journal: Send + Sync + 'static {
    /// Returns the journal's other parts. This is called often, so it must be cheap.
    ///
    /// A wrapper returns the parts of the journal that it wraps, with its own in place of those
    /// that it changes: `Parts { indexes: None, ..self.wrapped.parts() }`. One that alters
    /// records must replace or remove the archive, the indexes and the purger, which carry them
    /// too. It must not alter ids, because they determine the shard and the order of listings.
    fn parts(&self) -> Parts<'_>;

    /// Returns the limits on a batch.
    fn limits(&self) -> Limits;

    /// Returns the mapping from entities to shards.
    fn shard_map(&self) -> SharedShardMap;

    /// Installs and returns a new writer epoch for a shard, which is at least 1. From then on, the
    /// journal rejects writers that use an earlier epoch.
    fn claim(&self, shard: ShardId) -> Pending<Term>;

    /// Returns the current backpressure, if the disk or the write queue is full.
    ///
    /// A caller that advances its state speculatively checks this first, because a later rejection
    /// forces it to discard that state. It is called for every command, so the common `None` case
    /// must be lock-free. A batch may still be rejected after `None` was returned.
    fn shortage(&self, shard: ShardId) -> Option<Backpressure>;

    /// Submits a batch and calls `done` when it is committed or rejected, possibly before this
    /// method returns. Batches are ordered by call order.
    ///
    /// A single-node journal treats all acknowledgement levels the same. If there is `on_disk`, it
    /// receives the acknowledgement of [`Ack::Leader`], and `done` reports whether the batch
    /// commits.
    fn submit_batch(&self, batch: AppendBatch, ack: Ack, on_disk: Option<OnDisk>, done: AppendDone);

    /// Submits batches for several entities of one shard as an **atomic append**: either all are
    /// committed, in one entry of the shard's log, or none is.
    ///
    /// If any batch has a stale epoch or a wrong expected sequence number, every replica rejects
    /// all of them, and `done` receives that batch's error. Otherwise this behaves like
    /// [`submit_batch`](Self::submit_batch): each batch is ordered among its entity's other
    /// batches, and if the append is rejected, so are later batches for these entities.
    ///
    /// There may be at most [`MAX_TOGETHER`](crate::record::MAX_TOGETHER) batches, each for a
    /// different entity, and together they must be within the limits of one batch (see
    /// [`check_together`](crate::check::check_together)). Duplicate requests are not detected here,
    /// and fail with [`JournalError::WrongExpectedSeq`]. An empty list succeeds immediately.
    fn submit_all(&self, batches: Vec<AppendBatch>, done: AtomicAppendCallback);

    /// Durably deletes the entity's events up to and including `to`. The highest sequence number is
    /// preserved, and disk space is reclaimed later.
    fn delete(&self, entity: &EntityId, to: Seq, epoch: Term, past_end: PastEnd) -> Pending<()>;

    /// Returns an entity's events in order, excluding deleted ones. The stream is empty if the
    /// entity has no events.
    ///
    /// A replay reflects one moment between the call and its first chunk. A later deletion does not
    /// affect it, because the events that it returns must not have a gap.
    fn replay(&self, entity: &EntityId, range: ReplayRange) -> RecordChunks;

    /// Returns the entity's highest sequence number and the sequence number up to which its events
    /// are deleted. The latter may be too low if it is below `from`, so that a journal need not
    /// read the entity's older history.
    fn head_from(&self, entity: &EntityId, from: Seq) -> Pending<Head>;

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
    ) -> Pending<Vec<EntityId>>;

    /// Streams a shard's records after position `after` that match a filter, once each and in
    /// commit order. The stream waits for new records and ends when the journal shuts down.
    ///
    /// The pages advance even if nothing matches, and reach the [`end`](Journal::end) without
    /// further writes. Deleted events are skipped: a page has no event whose deletion completed
    /// before that page was requested, even if the stream was created earlier.
    fn follow(&self, shard: ShardId, filter: Filter, after: Position) -> Pages;

    /// Returns a position at or after every record of the shard that is readable on this node, and
    /// before every later one.
    fn end(&self, shard: ShardId) -> Pending<Position>;

    /// Stops accepting writes, completes the accepted ones, and closes all files. Later calls fail
    /// with [`JournalError::Closed`].
    fn shutdown(&self) -> BoxFuture<'static, ()>;
}
