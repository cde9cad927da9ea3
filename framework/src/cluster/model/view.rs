//! The view of the cluster on which the leader of shard 0 bases its decisions. Pure.

use std::collections::{BTreeMap, BTreeSet};

use duractor_journal::{Member, ShardId, Term};
use serde::{Deserialize, Serialize};

use super::{properties::MemberReport, state::ClusterState};
use crate::cluster::model::load::ShardLoad;

/// The maximum number of entries by which a replica may lag and still count as caught up.
pub(crate) const MAX_CAUGHT_UP_LAG: u64 = 128;

/// A group's status as reported by its leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupReport {
    /// The shard.
    pub shard: ShardId,
    /// The leader, which sent this report.
    pub leader: Member,
    /// The Raft term.
    pub term: Term,
    /// The replicas that vote.
    pub voters: BTreeSet<Member>,
    /// The non-voting replicas.
    pub learners: BTreeSet<Member>,
    /// Whether a membership change is in progress, or was when the previous leader was deposed.
    #[serde(default)]
    pub changing: bool,
    /// Whether the leader is currently executing a leadership transfer or a membership change.
    #[serde(default)]
    pub executing: bool,
    /// The index of the last entry in the leader's log.
    pub last_index: Option<u64>,
    /// The last replicated index of each other replica.
    pub replicated: Vec<(Member, Option<u64>)>,
    /// The replicas that are being sent a copy of the whole shard, with the bytes sent so far.
    #[serde(default)]
    pub copied: Vec<(Member, u64)>,
}

impl GroupReport {
    /// Returns the number of entries by which a replica lags, if the leader knows.
    pub(crate) fn lag_of(&self, member: Member) -> Option<u64> {
        if member == self.leader {
            return Some(0);
        }
        let (_, index) = self.replicated.iter().find(|(other, _)| *other == member)?;
        index.map(|index| self.last_index.unwrap_or(0).saturating_sub(index))
    }

    /// Returns whether a replica has nearly all of the log.
    pub(crate) fn is_caught_up(&self, member: Member) -> bool {
        self.lag_of(member).is_some_and(|entries| entries <= MAX_CAUGHT_UP_LAG)
    }

    /// Returns the bytes sent so far, if a shard copy to the replica is in progress.
    pub(crate) fn copied_to(&self, member: Member) -> Option<u64> {
        self.copied.iter().find(|(other, _)| *other == member).map(|(_, bytes)| *bytes)
    }

    /// Returns the learners that are to become voters. Shard 0 has none, because its learners
    /// also include members that only follow the state.
    pub(crate) fn newcomers(&self) -> impl Iterator<Item = Member> {
        self.learners.iter().copied().filter(move |_| self.shard != ShardId(0))
    }

    /// Returns whether a copy of the whole shard is being sent to a future voter. A copy that is
    /// rejected for lack of disk space restarts repeatedly with no bytes sent. It does not count,
    /// so that it cannot block moves of other shards.
    pub(crate) fn is_copy_in_progress(&self) -> bool {
        self.newcomers().any(|member| self.copied_to(member).is_some_and(|bytes| bytes > 0))
    }

    /// Returns whether a member has a replica of the shard or, on shared storage, owns it.
    pub(crate) fn depends_on(&self, member: Member, state: &ClusterState) -> bool {
        if state.has_shared_storage() { self.leader == member } else { self.has(member) }
    }

    pub(crate) fn has(&self, member: Member) -> bool {
        self.voters.contains(&member) || self.learners.contains(&member)
    }
}

/// The cluster as observed by the leader of shard 0.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct View {
    /// The reachable members, including the leader itself, with the milliseconds for which each has
    /// been reachable.
    pub up: BTreeMap<Member, u64>,
    /// The latest report of each group that has a leader.
    pub groups: BTreeMap<ShardId, GroupReport>,
    /// Shards with a step in progress.
    pub busy: BTreeSet<ShardId>,
    /// Members that are the source or target of a leadership transfer in progress.
    pub handing: BTreeSet<Member>,
    /// Members that gain a replica, a vote or a leadership through a step in progress.
    pub receiving: BTreeSet<Member>,
    /// Shards whose last step failed, with the time of the failure on an arbitrary clock.
    pub failed: BTreeMap<ShardId, u64>,
    /// How long a member must be up before it gets its leaderships back, in milliseconds.
    pub settle_ms: u64,
    /// The unreachable members, with the milliseconds for which each has been unreachable.
    pub down: BTreeMap<Member, u64>,
    /// How long a member may be unreachable before its replicas are reassigned, in milliseconds.
    pub replace_after_ms: u64,
    /// The maximum number of groups that may add voters at once. Each may have to transfer a whole
    /// shard.
    pub moves: usize,
    /// Unhealthy members that should not lead shards for a while, with the reason.
    pub sick: BTreeMap<Member, String>,
    /// Each member's report about itself.
    pub about: BTreeMap<Member, MemberReport>,
    /// The load on each shard, as reported by its leader.
    pub loads: BTreeMap<ShardId, ShardLoad>,
}

impl Default for View {
    fn default() -> Self {
        Self {
            up: BTreeMap::new(),
            groups: BTreeMap::new(),
            busy: BTreeSet::new(),
            handing: BTreeSet::new(),
            receiving: BTreeSet::new(),
            failed: BTreeMap::new(),
            settle_ms: 0,
            down: BTreeMap::new(),
            replace_after_ms: u64::MAX,
            moves: 2,
            sick: BTreeMap::new(),
            about: BTreeMap::new(),
            loads: BTreeMap::new(),
        }
    }
}

impl View {
    /// Returns whether a member has reported that it is about to stop.
    #[must_use]
    pub fn is_stopping(&self, member: Member) -> bool {
        self.about.get(&member).is_some_and(|about| about.stopping)
    }

    /// Returns whether a voter could lead the group immediately: it is reachable, caught up and
    /// eligible to lead.
    #[must_use]
    pub fn can_lead(&self, state: &ClusterState, group: &GroupReport, member: Member) -> bool {
        group.voters.contains(&member)
            && self.up.contains_key(&member)
            && group.is_caught_up(member)
            && state.drained(member).is_none()
            && !self.is_stopping(member)
            && !self.sick.contains_key(&member)
    }
}
