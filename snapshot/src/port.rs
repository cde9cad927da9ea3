//! The `SnapshotStore` trait: the framework's interface to any snapshot store.

use std::num::NonZeroUsize;

use bytes::Bytes;
use duractor_journal::{EntityId, Seq, Timestamp, encryption::KeyUsage};
use futures_util::future::BoxFuture;

use crate::error::SnapshotError;

/// Maximum size of a state, in bytes: 64 MiB. It also bounds the allocation that a corrupted length
/// can cause.
pub const MAX_STATE_BYTES: usize = 64 << 20;

/// An entity's state after one of its events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// The entity that the state belongs to.
    pub entity: EntityId,
    /// Sequence number of the last event included in the state.
    pub seq: Seq,
    /// When the snapshot was taken. Used for inspection and for deletion by age.
    pub timestamp: Timestamp,
    /// The version of the state's schema, chosen by the user.
    pub schema_version: u16,
    /// The encoded state, from 0 to [`MAX_STATE_BYTES`] bytes.
    pub state: Bytes,
}

/// A filter on an entity's snapshots. All bounds are inclusive, and all must hold.
///
/// # Examples
///
/// ```
/// use duractor_journal::{Seq, Timestamp};
/// use duractor_snapshot::Criteria;
/// let old = Criteria::up_to(Seq(90)).taken_until(Timestamp(1_700_000_000_000));
/// assert!(old.matches(Seq(90), Timestamp(5)));
/// assert!(!old.matches(Seq(91), Timestamp(5)));
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Criteria {
    /// The lowest sequence number.
    pub min_seq: Seq,
    /// The highest sequence number.
    pub max_seq: Seq,
    /// The earliest timestamp.
    pub min_timestamp: Timestamp,
    /// The latest timestamp.
    pub max_timestamp: Timestamp,
}

impl Criteria {
    /// Matches all snapshots.
    pub const ALL: Criteria = Criteria {
        min_seq: Seq::ZERO,
        max_seq: Seq::MAX,
        min_timestamp: Timestamp(0),
        max_timestamp: Timestamp(u64::MAX),
    };

    /// Matches snapshots up to and including `seq`.
    #[must_use]
    pub fn up_to(seq: Seq) -> Self {
        Criteria { max_seq: seq, ..Self::ALL }
    }

    /// Matches the snapshot at `seq`.
    #[must_use]
    pub fn at(seq: Seq) -> Self {
        Self::between(seq, seq)
    }

    /// Matches snapshots from `first` to `last`, inclusive.
    #[must_use]
    pub fn between(first: Seq, last: Seq) -> Self {
        Criteria { min_seq: first, max_seq: last, ..Self::ALL }
    }

    /// Restricts the criteria to snapshots taken at or before `time`.
    #[must_use]
    pub fn taken_until(self, time: Timestamp) -> Self {
        Criteria { max_timestamp: time, ..self }
    }

    /// Restricts the criteria to snapshots taken at or after `time`.
    #[must_use]
    pub fn taken_from(self, time: Timestamp) -> Self {
        Criteria { min_timestamp: time, ..self }
    }

    /// Returns whether a snapshot with this sequence number and timestamp matches.
    #[must_use]
    pub fn matches(&self, seq: Seq, timestamp: Timestamp) -> bool {
        (self.min_seq..=self.max_seq).contains(&seq)
            && (self.min_timestamp..=self.max_timestamp).contains(&timestamp)
    }

    /// Returns whether every timestamp matches.
    #[must_use]
    pub fn any_time(&self) -> bool {
        self.min_timestamp == Timestamp(0) && self.max_timestamp == Timestamp(u64::MAX)
    }
}

/// Policy for which of an entity's snapshots are kept when a new one is saved.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Retention {
    /// Keep all snapshots.
    #[default]
    All,
    /// Keep this many snapshots, those with the highest sequence numbers.
    Newest(NonZeroUsize),
}

impl Retention {
    /// Returns a policy that keeps the newest `keep` snapshots, or all of them if `keep` is 0.
    #[must_use]
    pub fn newest(keep: usize) -> Self {
        NonZeroUsize::new(keep).map_or(Retention::All, Retention::Newest)
    }

    /// Returns the maximum number of snapshots kept.
    #[must_use]
    pub fn limit(self) -> usize {
        match self {
            Retention::All => usize::MAX,
            Retention::Newest(keep) => keep.get(),
        }
    }
}

/// Result of saving one snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Saved {
    /// Sequence number of the entity's oldest remaining snapshot. No snapshot needs the events up
    /// to and including it.
    ///
    /// This is based on keys only: older snapshots are verified when they are loaded. The snapshot
    /// just saved is durable.
    pub oldest: Seq,
}

/// A predicate that selects, by entity and sequence number, the snapshots that a
/// [purge](SnapshotStore::purge) keeps.
pub type Keep = Box<dyn Fn(&EntityId, Seq) -> bool + Send + Sync>;

/// A store of entity snapshots.
///
/// Every implementation guarantees the following:
///
/// - [`load`](SnapshotStore::load) returns what was saved, or nothing. A value that fails
///   verification counts as absent and is reported.
/// - A save is atomic, and durable when it returns `Ok` (for the in-memory store: stored).
/// - Saves and deletes take effect in call order. A load sees those that completed before it was
///   called.
pub trait SnapshotStore: Send + Sync + 'static {
    /// Saves snapshots, then applies `retention` to each of their entities. Returns one result per
    /// snapshot, in order.
    ///
    /// A snapshot replaces any existing one of its entity at the same sequence number.
    ///
    /// The save is accepted when this method is called, not when the future is first polled, so
    /// dropping the future does not cancel it. Concurrent calls share one fsync.
    ///
    /// # Errors
    ///
    /// Returns a [`SnapshotError`], whose [`effect`](SnapshotError::commit_status) says whether the
    /// save may have taken effect.
    fn save(
        &self,
        snapshots: Vec<Snapshot>,
        retention: Retention,
    ) -> BoxFuture<'static, Result<Vec<Saved>, SnapshotError>>;

    /// Like [`save`](Self::save), for a caller that is in no hurry. A busy store may delay the save
    /// by a fraction of a second, so that more calls share an fsync.
    ///
    /// # Errors
    ///
    /// See [`save`](Self::save).
    fn save_batched(
        &self,
        snapshots: Vec<Snapshot>,
        retention: Retention,
    ) -> BoxFuture<'static, Result<Vec<Saved>, SnapshotError>> {
        self.save(snapshots, retention)
    }

    /// Returns the snapshot with the highest sequence number among those that match and pass
    /// verification.
    ///
    /// `None` can mean that there never was one or that all are damaged. Check the journal's
    /// `Head::deleted_to` before relying on replay alone (see the crate documentation).
    ///
    /// # Errors
    ///
    /// An error says nothing about which snapshots exist. Retry, or replay all events if none were
    /// deleted.
    fn load(
        &self,
        entity: &EntityId,
        criteria: Criteria,
    ) -> BoxFuture<'static, Result<Option<Snapshot>, SnapshotError>>;

    /// Durably deletes the entity's matching snapshots and returns their number.
    ///
    /// A damaged snapshot has no known timestamp, so it matches only if the criteria accept any
    /// timestamp.
    fn delete(
        &self,
        entity: &EntityId,
        criteria: Criteria,
    ) -> BoxFuture<'static, Result<u64, SnapshotError>>;

    /// Returns how many times, since the store was opened, a stored value failed verification or
    /// could not be read.
    fn damaged(&self) -> u64 {
        0
    }

    /// Returns the memory that the store's cache takes, in bytes.
    fn cached_bytes(&self) -> u64 {
        0
    }

    /// Returns how many of the store's files are encrypted under each master key, or under none.
    fn key_usage(&self) -> Vec<KeyUsage> {
        Vec::new()
    }

    /// Stops accepting calls, finishes the accepted saves, and closes the files. Later calls fail
    /// with [`SnapshotError::Closed`].
    fn shutdown(&self) -> BoxFuture<'static, ()>;

    /// Durably removes the snapshots that `keep` rejects, and every trace of those that were
    /// removed earlier. It is ordered like a save. Erasure needs this.
    ///
    /// # Errors
    ///
    /// After an error, nothing may have been removed. The default always fails.
    fn purge(&self, keep: Keep) -> BoxFuture<'static, Result<(), SnapshotError>> {
        drop(keep);
        let cause = "this store cannot purge snapshots".to_owned();
        Box::pin(std::future::ready(Err(SnapshotError::Failed { cause })))
    }
}

/// Rejects oversized states before anything is written.
pub(crate) fn check_sizes(snapshots: &[Snapshot]) -> Result<(), SnapshotError> {
    match snapshots.iter().find(|s| s.state.len() > MAX_STATE_BYTES) {
        None => Ok(()),
        Some(s) => Err(SnapshotError::TooLarge {
            entity: s.entity.clone(),
            bytes: s.state.len(),
            limit: MAX_STATE_BYTES,
        }),
    }
}
