//! The operations that the journal needs from a database. Each is one transaction.
//!
//! A write succeeds only once the synchronous standby has it, and with it every earlier commit. A
//! read can also see commits that the standby lacks, because their wait was cancelled or the primary
//! restarted. [`replicated`](crate::replicated) keeps those from readers.

mod keys;
mod restores;
mod splits;

use std::{fmt, ops::RangeInclusive};

use bytes::Bytes;
use duractor::config::backend::LiveNode;
use duractor_journal::{
    EntityId, Head, JournalError, Member, Position, Seq, ShardId, Term, Timestamp,
    encryption::EncryptionError, follow::Filter,
};
use duractor_snapshot::{Criteria, Retention, Snapshot};
use futures_util::{future::BoxFuture, stream::BoxStream};

pub(crate) use self::{
    keys::{DataKeyId, Keys, NodeKey, Plaintext, StoredKeys},
    restores::Restores,
    splits::{NewShard, SplitRow, Splits},
};

pub(crate) type Reply<'a, T> = BoxFuture<'a, Result<T, Failure>>;

/// The shard that errors name if they concern all shards.
pub(crate) const FIRST: ShardId = ShardId(0);

/// The purpose of a statement. Each has its own pool, so that reads cannot delay commits or leases.
#[derive(Clone, Copy)]
pub(crate) enum Use {
    Lease,
    Commit,
    Read,
}

/// The reason that an operation failed.
#[derive(Debug, Clone)]
pub(crate) enum Failure {
    /// Nothing was written, for example because there was no connection.
    Unavailable(String),
    /// Nothing was written, because the server's disk is full.
    DiskFull(String),
    /// The session's node number has been taken over.
    Replaced,
    /// The statement may have committed, or may still commit.
    Unknown(String),
    /// The wait for the standby was cancelled, so a failover may undo the statement.
    Unreplicated,
    /// The stored data is not what this release expects.
    Invalid(String),
    /// Nothing was written, because the rows do not have the newest data key.
    OutdatedKey,
    /// The node cannot use the data keys, or cannot create one.
    Key(EncryptionError),
}

impl From<EncryptionError> for Failure {
    fn from(error: EncryptionError) -> Self {
        Self::Key(error)
    }
}

impl Failure {
    pub(crate) fn other_timeline() -> Self {
        Self::Unavailable("the database has failed over or was restored".into())
    }

    pub(crate) fn is_unknown(&self) -> bool {
        matches!(self, Self::Unknown(_) | Self::Unreplicated)
    }

    /// Returns the error of a read, or of a write that had no effect.
    pub(crate) fn in_shard(self, shard: ShardId) -> JournalError {
        match self {
            Self::DiskFull(message) => JournalError::DiskFull { message },
            Self::Invalid(what) => JournalError::corrupt("the database of journal.url", 0, what),
            Self::Key(error) => JournalError::Encryption { path: "journal.url".into(), error },
            other => JournalError::Unavailable { shard, reason: other.to_string() },
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unavailable(text)
            | Self::DiskFull(text)
            | Self::Unknown(text)
            | Self::Invalid(text) => text,
            Self::Replaced => "another process has taken over this node's number",
            Self::Unreplicated => "PostgreSQL: the wait for the synchronous standby was cancelled",
            Self::OutdatedKey => "the database's encryption key has changed",
            Self::Key(error) => return error.fmt(f),
        })
    }
}

#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) id: u64,
    pub(crate) name: String,
    /// The number of shards before any split.
    pub(crate) shards: u16,
    pub(crate) restore: Option<RestoreRow>,
}

/// An unfinished restore.
#[derive(Clone)]
pub(crate) struct RestoreRow {
    pub(crate) source: String,
    pub(crate) progress: u64,
    /// Whether its process is registered and live.
    pub(crate) is_running: bool,
}

/// A hash that changes when the database fails over or is restored.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Timeline(pub(crate) i64);

/// A session, and the timeline outside of which its writes are rejected.
#[derive(Clone, Copy)]
pub(crate) struct Caller {
    pub(crate) session: i64,
    pub(crate) timeline: Timeline,
}

/// The stored record of where the data has been.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct History {
    /// The last timeline that is known to continue the lineage.
    pub(crate) timeline: Timeline,
    pub(crate) lineage: u64,
    /// Whether a node has found that commits are missing.
    pub(crate) has_loss: bool,
}

/// The end of a shard.
#[derive(Clone, Copy, Default)]
pub(crate) struct Progress {
    /// The index of the last commit.
    pub(crate) index: u64,
    /// The length of the erasure register.
    pub(crate) registered: Seq,
}

pub(crate) struct PolledShard {
    /// The holder of a lease that has not expired.
    pub(crate) owner: Option<Member>,
    pub(crate) is_mine: bool,
    pub(crate) term: Term,
    pub(crate) progress: Progress,
    /// The index that the shard had when the timeline was accepted.
    pub(crate) inherited: u64,
}

#[derive(Default)]
pub(crate) struct Polled {
    pub(crate) timeline: Timeline,
    pub(crate) history: History,
    /// Whether the standby has all of this, or there is no synchronous standby.
    pub(crate) is_replicated: bool,
    /// Whether any node is registered, even if its registration has expired.
    pub(crate) has_registrations: bool,
    /// All shards, in order.
    pub(crate) shards: Vec<PolledShard>,
    pub(crate) nodes: Vec<LiveNode>,
}

pub(crate) struct Renewed {
    /// A number of shards that includes every split of the granted ones.
    pub(crate) shards: u16,
    pub(crate) granted: Vec<(ShardId, Term, Progress)>,
}

/// The subject of a notification.
#[derive(Clone, Copy)]
pub(crate) enum Notice {
    Leases,
    Commit,
}

/// The cluster, its nodes and their leases.
pub(crate) trait Leasing {
    /// Brings the tables up to date, and returns their cluster. `new` is stored if there is none.
    fn prepare(&self, new: Option<Cluster>) -> Reply<'_, Option<Cluster>>;

    /// Registers a node, unless its number has a registration that has not expired.
    fn register(&self, caller: Caller, me: Member, address: String) -> Reply<'_, bool>;

    /// Renews a registration, takes a share of the expired leases, and returns the node's shards.
    /// A lease that is not among the `held` ones gets a new term.
    fn renew(
        &self,
        caller: Caller,
        is_preferred: bool,
        held: Vec<(ShardId, Term)>,
    ) -> Reply<'_, Renewed>;

    /// Reads the shards and the live nodes. With `replicate`, this waits like a write.
    fn poll(&self, purpose: Use, session: i64, replicate: bool) -> Reply<'_, Polled>;

    /// Gives a lease to a live node, and returns whether that was possible.
    fn transfer(&self, caller: Caller, lease: (ShardId, Term), to: Member) -> Reply<'_, bool>;

    /// Frees a session's node number and shards.
    fn release(&self, session: i64) -> Reply<'_, ()>;

    /// Returns a shard's epoch, if the session has its lease and the shard has reached `index`.
    fn confirm(&self, session: i64, shard: ShardId, index: u64) -> Reply<'_, Option<Term>>;

    /// Records that the caller's timeline continues the lineage, and returns whether it did. This
    /// requires that the caller was still registered at the time of the last renewal by any node.
    fn accept_timeline(&self, caller: Caller) -> Reply<'_, bool>;

    /// Records that a lineage has lost commits, unless it has already ended.
    fn report_loss(&self, lineage: u64) -> Reply<'_, ()>;

    /// Unless the history differs from `old`, ends all registrations and leases, raises all terms
    /// to `number` and all indexes to that of `event`, and stores that event in shard 0.
    fn begin_lineage(
        &self,
        old: History,
        number: u64,
        event: (DataKeyId, EventRow),
    ) -> Reply<'_, ()>;

    /// Sends notifications and receives those of other sessions, until the connection fails. The
    /// first one received stands for those that were missed.
    fn exchange<'a>(
        &'a self,
        session: i64,
        outgoing: BoxStream<'a, Notice>,
        incoming: &'a (dyn Fn(Notice) + Sync),
    ) -> Reply<'a, ()>;
}

/// A stored event. See [`row`](crate::row).
#[derive(Clone)]
pub(crate) struct EventRow {
    pub(crate) entity: EntityId,
    pub(crate) position: Position,
    pub(crate) seq: Seq,
    pub(crate) timestamp: Timestamp,
    pub(crate) checksum: i64,
    pub(crate) header: Vec<u8>,
    pub(crate) payload: Bytes,
}

impl EventRow {
    /// Returns the bytes that the event counts against the budget of a read.
    pub(crate) fn size(&self) -> i64 {
        (1024 + self.header.len() + self.payload.len()) as i64
    }
}

/// The result of a search among an entity's indexed requests.
pub(crate) struct IndexedRequests {
    /// The first and the last request that is indexed, if there is any.
    pub(crate) covered: Option<(Seq, Seq)>,
    pub(crate) found: Vec<Seq>,
}

/// One shard's part of a group commit.
#[derive(Clone)]
pub(crate) struct Commit {
    pub(crate) shard: ShardId,
    pub(crate) root: ShardId,
    pub(crate) term: Term,
    pub(crate) index_before: u64,
    pub(crate) after: Progress,
    pub(crate) epoch: Term,
    pub(crate) events: Vec<EventRow>,
    /// The entities that are new or have events deleted, with their deletion points.
    pub(crate) changed: Vec<(EntityId, Seq)>,
    /// The digests of the erased entities.
    pub(crate) erased: Vec<[u8; 32]>,
}

/// The result of a read, and the index of the newest commit of its shard that it can depend on.
pub(crate) type Seen<T> = (T, u64);

/// The rows that a read of a shard searches. See [`split`](crate::split).
#[derive(Clone, Copy)]
pub(crate) struct Rows {
    /// The shard whose commits the read [depends on](Seen).
    pub(crate) shard: ShardId,
    /// The shard under which the rows are stored.
    pub(crate) label: ShardId,
}

/// The positions after the first, up to and including the second.
pub(crate) type Span = (Position, Position);

/// Entities with their deletion points.
pub(crate) type Listed = Vec<(EntityId, Seq)>;

/// The events, and the entities that they belong to.
pub(crate) trait Events {
    /// Applies the commits, which are ordered by shard, and returns the shards whose lease and
    /// index were as expected. The others are ignored.
    fn commit(
        &self,
        caller: Caller,
        key: DataKeyId,
        commits: Vec<Commit>,
    ) -> Reply<'_, Vec<ShardId>>;

    /// Removes some of the events whose deletion is due, and returns whether more may remain. The
    /// deletions of the `urgent` entities become due.
    fn compact(&self, urgent: Vec<EntityId>) -> Reply<'_, bool>;

    /// Returns the index of a shard's last commit.
    fn end(&self, shard: ShardId) -> Reply<'_, u64>;

    /// Returns the head of each entity.
    fn heads(&self, purpose: Use, of: Vec<(Rows, EntityId)>) -> Reply<'_, Vec<Seen<Head>>>;

    /// Returns an entity's events, even if they are deleted, until the budget is spent.
    fn events(&self, of: EntityId, after: Seq, to: Seq, budget: i64) -> Reply<'_, Vec<EventRow>>;

    /// Searches an entity's indexed requests for fingerprints.
    fn find_requests(&self, of: EntityId, fingerprints: Vec<u64>) -> Reply<'_, IndexedRequests>;

    /// Adds the fingerprints of the requests in an entity's events to the index.
    fn index_requests(&self, of: EntityId, requests: Vec<(Seq, u64)>) -> Reply<'_, ()>;

    /// Returns a shard's events until the budget is spent, and may skip those that do not match.
    /// Erased events are omitted, and so are deleted ones unless `with_deleted` is set.
    fn page<'a>(
        &'a self,
        of: Rows,
        span: Span,
        filter: &'a Filter,
        with_deleted: bool,
        budget: i64,
    ) -> Reply<'a, Seen<Vec<EventRow>>>;

    /// Returns the position of a shard's next stored event.
    fn next_event(&self, of: Rows, after: Position) -> Reply<'_, Seen<Option<Position>>>;

    /// Returns the deletions in a span whose events are still stored, except of erased entities.
    fn deletions(&self, of: Rows, span: Span) -> Reply<'_, Seen<Listed>>;

    /// Returns whether the events of a deletion after a position have been removed, or were
    /// skipped.
    fn is_compacted(&self, of: Rows, after: Position) -> Reply<'_, Seen<bool>>;

    /// Lists the entities in ranges of hashes, in the order of their digests: all, or those with a
    /// later deletion.
    fn entities(
        &self,
        of: (Rows, Vec<RangeInclusive<u64>>),
        deleted_since: Option<Position>,
        after: Option<EntityId>,
        max: usize,
    ) -> Reply<'_, Seen<Listed>>;
}

#[derive(Clone)]
pub(crate) struct SnapshotRow {
    pub(crate) snapshot: Snapshot,
    pub(crate) is_encrypted: bool,
    pub(crate) checksum: i64,
}

impl SnapshotRow {
    /// Returns the stored `schema_version`, which is 65,536 higher if the state is encrypted.
    pub(crate) fn version(&self) -> i32 {
        i32::from(self.snapshot.schema_version) | i32::from(self.is_encrypted) << 16
    }
}

/// The snapshots.
pub(crate) trait Snapshots {
    /// Saves snapshots in order, except of erased entities, and returns each entity's oldest one.
    /// The shard is the entity's root.
    fn save(
        &self,
        key: DataKeyId,
        all: Vec<(ShardId, SnapshotRow, Retention)>,
    ) -> Reply<'_, Vec<Seq>>;

    /// Returns the newest matching snapshot.
    fn load(&self, of: EntityId, criteria: Criteria) -> Reply<'_, Option<SnapshotRow>>;

    /// Deletes the matching snapshots and counts them. This waits for the standby even if there
    /// are none, because an unreplicated attempt may have deleted them.
    fn delete(&self, of: EntityId, criteria: Criteria) -> Reply<'_, u64>;

    /// Lists the next snapshots, in any fixed order.
    fn list(&self, after: Option<(EntityId, Seq)>) -> Reply<'_, Listed>;
}

pub(crate) trait Database:
    Leasing + Events + Snapshots + Keys + Splits + Restores + Send + Sync
{
    fn close_idle(&self);
}
