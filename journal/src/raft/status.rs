//! Public types for configuring replication and reporting a group's status.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

pub use crate::stats::Role;
use crate::{
    id::{Position, ShardId, Term},
    transport::{Member, Transport},
};

/// Heartbeat and election timing, which determines how quickly a group detects a failed leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// The leader's heartbeat interval in milliseconds. Defaults to 50.
    pub heartbeat_ms: u64,
    /// The minimum election timeout. A replica starts an election after a random time between this
    /// and [`election_max_ms`](Self::election_max_ms) without contact from its leader. Must be at
    /// least three heartbeats. Defaults to 150 ms.
    pub election_min_ms: u64,
    /// The maximum election timeout, which is also the leader's lease: a leader that no quorum has
    /// acknowledged for this long stops serving. Defaults to 300 ms.
    pub election_max_ms: u64,
}

impl Timing {
    /// The default timing.
    pub const DEFAULT: Self = Self { heartbeat_ms: 50, election_min_ms: 150, election_max_ms: 300 };
}

impl Default for Timing {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// The replication settings of a journal.
#[derive(Clone)]
#[non_exhaustive]
pub struct Replication {
    /// The transport between replicas, which also determines this node's identity.
    pub transport: Arc<dyn Transport>,
    /// Heartbeat and election timing.
    pub timing: Timing,
    /// How long a [recovering](GroupStatus::recovering) replica waits for absent voters once a
    /// quorum has responded. It then continues as after
    /// [`skip_absent_voters`](crate::LogJournal::skip_absent_voters), which can lose acknowledged
    /// writes. Defaults to `None`, which waits indefinitely.
    pub recovery_wait: Option<Duration>,
}

impl Replication {
    /// Creates settings with the given transport and the default timing.
    #[must_use]
    pub fn new(transport: Arc<dyn Transport>) -> Self {
        Self { transport, timing: Timing::default(), recovery_wait: None }
    }
}

/// The status of a shard's group, as seen by this node's replica.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupStatus {
    /// The shard.
    pub shard: ShardId,
    /// The role of this node's replica.
    pub role: Role,
    /// The leader, if known. A leader that has long been out of contact with a quorum reports
    /// `None`.
    pub leader: Option<Member>,
    /// The Raft term.
    pub term: Term,
    /// The voters. During a membership change, this includes both the old and the new ones.
    pub voters: BTreeSet<Member>,
    /// The non-voting replicas.
    pub learners: BTreeSet<Member>,
    /// Whether a membership change is in progress. Until it completes, decisions may need quorums
    /// of both the old and the new voters.
    pub changing: bool,
    /// The index of the last entry in this replica's log.
    pub last_index: Option<u64>,
    /// The index of the last entry applied on this node.
    pub applied_index: Option<u64>,
    /// The position that stale reads on this node reflect.
    pub applied: Position,
    /// On the leader, the last log index that each other replica has.
    pub replicated: BTreeMap<Member, Option<u64>>,
    /// On the leader, the members that are receiving a checkpoint of the whole shard, with the
    /// bytes sent to each.
    pub copied: BTreeMap<Member, u64>,
    /// Members whose disks have lost entries that they had acknowledged, as detected by this
    /// replica while leading since it started.
    ///
    /// They are caught up automatically but should be replaced, because acknowledged writes are
    /// safe only while a majority of disks keeps them.
    pub forgetful: BTreeSet<Member>,
    /// The reason that the replica has failed, if it has. A failed replica is [`Role::Outside`]
    /// until it is restarted. One that has refused a leader with another history keeps its role.
    pub problem: Option<String>,
    /// Whether the replica is recovering from a torn or damaged log tail that its node discarded.
    ///
    /// The tail may have held acknowledged writes, so the replica does not help to elect a leader
    /// that could lack them. Recovery needs a response from every voter, or from a leader that has
    /// a quorum without this replica. It continues across restarts.
    pub recovering: bool,
    /// The voters whose absence keeps the replica from [recovering](Self::recovering). Start them,
    /// or call [`skip_absent_voters`](crate::LogJournal::skip_absent_voters).
    pub waiting_for: BTreeSet<Member>,
}

impl GroupStatus {
    /// Returns the status of a replica that is not yet a member of a group.
    #[must_use]
    pub fn outside(shard: ShardId) -> Self {
        Self {
            shard,
            role: Role::Outside,
            leader: None,
            term: Term(0),
            voters: BTreeSet::new(),
            learners: BTreeSet::new(),
            changing: false,
            last_index: None,
            applied_index: None,
            applied: Position::ZERO,
            replicated: BTreeMap::new(),
            copied: BTreeMap::new(),
            forgetful: BTreeSet::new(),
            recovering: false,
            waiting_for: BTreeSet::new(),
            problem: None,
        }
    }
}
