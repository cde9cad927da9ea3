//! The log's state for a group's local replica: its entries, its vote, its last applied entry, and
//! how much of that is durable.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::apply::{Deletion, Machine};
use crate::{
    id::{ShardId, Term},
    log::{
        format::{
            entry::LogId,
            markers::{Amended, Applied, Carried},
        },
        segment::entries::Entries,
    },
};

/// A summary of a group's log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct GroupState {
    /// The last purged entry.
    pub purged: Option<LogId>,
    /// The last entry, durable or not.
    pub last: Option<LogId>,
    pub applied: Option<LogId>,
    pub vote: Option<Bytes>,
    /// The last applied membership.
    pub membership: Option<(LogId, Bytes)>,
    /// The current writer epoch.
    pub epoch: Term,
}

/// The state recorded by an applied marker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Marked {
    pub applied: Option<LogId>,
    /// The id of the last membership that was written.
    pub membership: Option<LogId>,
    /// The segment that contains the marker, or 0 if there is none.
    pub segment: u64,
}

/// The mutable state of a group.
#[derive(Debug, Default)]
pub(crate) struct Replica {
    pub entries: Entries,
    pub vote: Option<Bytes>,
    pub applied: Option<LogId>,
    pub membership: Option<(LogId, Bytes)>,
    pub epoch: Term,
    /// Amended writes that no marker records yet.
    pub amended: Vec<Amended>,
    /// Deletions that no durable marker covers yet. Their events must be kept until one does.
    pub deletions: Vec<Deletion>,
    /// The newest durable marker, and the newest one that is staged for writing.
    pub marked: Marked,
    pub staged: Marked,
    /// Whether the group's [recovery flag](super::recovery_flag) is set.
    pub recovering: bool,
    /// The leader in the group's [divergence flag](super::divergence_flag).
    pub diverged_from: Option<u64>,
    /// The group's [vote floor](super::vote_floor), if its log was ever dropped.
    pub vote_floor: Option<LogId>,
}

/// The state that a marker records, while it is about to be written.
pub(crate) struct Mark {
    pub marked: Marked,
    /// Number of amended writes that it records.
    amended: usize,
}

impl Replica {
    pub(crate) fn state(&self) -> GroupState {
        GroupState {
            purged: self.entries.purged(),
            last: self.entries.last(),
            applied: self.applied,
            vote: self.vote.clone(),
            membership: self.membership.clone(),
            epoch: self.epoch,
        }
    }

    /// Returns whether the group has no entries, no vote and nothing applied.
    pub(crate) fn is_fresh(&self) -> bool {
        self.entries.last().is_none() && self.vote.is_none() && self.applied.is_none()
    }

    /// Returns the marker to write in this segment, if anything was applied since the last one.
    pub(crate) fn mark(&self, segment: u64) -> Option<(Applied, Mark)> {
        if self.staged.applied == self.applied {
            return None;
        }
        let (mut applied, mark) = self.marker(segment);
        applied.membership.take_if(|(id, _)| self.staged.membership == Some(*id));
        Some((applied, mark))
    }

    /// Returns the state with which a new segment must start, if there is any.
    pub(crate) fn carry(&self, segment: u64) -> Option<(Carried, Mark)> {
        if self.applied.is_none() && self.vote.is_none() {
            return None;
        }
        let (applied, mark) = self.marker(segment);
        Some((Carried { applied, vote: self.vote.clone() }, mark))
    }

    fn marker(&self, segment: u64) -> (Applied, Mark) {
        let applied = Applied {
            upto: self.applied,
            epoch: self.epoch,
            amended: self.amended.clone(),
            membership: self.membership.clone(),
        };
        let membership = self.membership.as_ref().map(|(id, _)| *id);
        let marked = Marked { applied: self.applied, membership, segment };
        (applied, Mark { marked, amended: self.amended.len() })
    }

    /// Records that the marker is in the writer's buffer.
    pub(crate) fn stage(&mut self, mark: &Mark) {
        self.amended.drain(..mark.amended);
        self.staged = mark.marked.clone();
    }

    /// Records that a marker is durable, and returns the deletions that it newly covers.
    pub(crate) fn on_marker_durable(&mut self, marked: Marked) -> Vec<Deletion> {
        self.marked = marked;
        let upto = self.marked.applied.map(|id| id.index);
        let count = self.deletions.partition_point(|d| Some(d.position.index()) <= upto);
        self.deletions.drain(..count).collect()
    }

    /// Records that a durable checkpoint has replaced everything up to `at`.
    pub(crate) fn installed(&mut self, at: LogId, epoch: Term, membership: Option<(LogId, Bytes)>) {
        if self.entries.diverges_after(at) {
            self.entries.truncate_after(Some(at));
        }
        self.entries.purge(at);
        self.applied = Some(at);
        self.epoch = epoch;
        self.amended.clear();
        self.deletions.clear();
        self.membership = membership;
    }

    /// Records that the group's data and log were durably dropped.
    pub(crate) fn dropped(&mut self) {
        let vote = self.vote.take();
        let recovering = self.recovering;
        let vote_floor = self.vote_floor;
        *self = Self { vote, recovering, vote_floor, ..Self::default() };
    }

    /// Returns the reason that this group prevents a segment from being sealed, if any.
    pub(crate) fn sealing_obstacle(&self, segment: u64) -> Option<Obstacle> {
        if let Some(id) = self.entries.last_within(segment) {
            return Some(Obstacle::Entries(id));
        }
        // The state that is removed with the segment must be recorded by a marker in a later one.
        let known = self.marked.segment > segment && self.marked.applied >= self.entries.purged();
        (!known && !self.is_fresh()).then_some(Obstacle::Mark)
    }
}

/// The reason that a segment cannot be sealed yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// Entries up to this one have not been released.
    Entries(LogId),
    /// No later segment has a marker.
    Mark,
}

/// A group's local replica.
pub(crate) struct Group {
    pub shard: ShardId,
    replica: Mutex<Replica>,
    machine: Mutex<Machine>,
    /// Held while entries are applied. The value identifies the current applier.
    pub applier: tokio::sync::Mutex<u64>,
    /// Whether entries were applied that no marker records.
    pub unmarked: AtomicBool,
    /// Notified when entries become durable and when the log stops.
    pub durable: Notify,
    /// Notified when entries are applied and when the log stops.
    pub applied: Notify,
}

impl Group {
    pub(crate) fn new(replica: Replica, machine: Machine, shard: ShardId) -> Self {
        let replica_is_unmarked = replica.staged.applied != replica.applied;
        Self {
            shard,
            replica: Mutex::new(replica),
            machine: Mutex::new(machine),
            applier: tokio::sync::Mutex::default(),
            unmarked: AtomicBool::new(replica_is_unmarked),
            durable: Notify::new(),
            applied: Notify::new(),
        }
    }

    /// Locks the replica. A caller that needs both locks must lock the state machine first.
    pub(crate) fn replica(&self) -> MutexGuard<'_, Replica> {
        // The guarded code never calls user code, so it cannot panic between two related changes.
        self.replica.lock()
    }

    pub(crate) fn machine(&self) -> MutexGuard<'_, Machine> {
        self.machine.lock()
    }

    /// Records that entries were applied that no marker records yet, and wakes readers.
    pub(crate) fn was_applied(&self) {
        self.unmarked.store(true, Ordering::Release);
        self.applied.notify_waiters();
    }
}
