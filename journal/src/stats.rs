//! A journal's statistics, for monitoring.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::{
    histogram::Histogram,
    id::{ShardId, Term},
    transport::Member,
};

/// A journal's statistics since it was opened.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct JournalStats {
    /// The time from proposing an entry until it was durable on a quorum and applied on this node.
    pub commits: Histogram,
    /// The duration of the fsync of each group commit.
    pub fsyncs: Histogram,
    /// The size of the log's segments and sealed files in bytes.
    pub log_bytes: u64,
    /// The running replicas that are members of their groups, ordered by shard.
    pub replicas: Vec<ReplicaStats>,
    /// An estimate of the memory that the indexes of the unsealed segments take.
    pub index_bytes: u64,
    /// The size of the recent entries that are cached in memory.
    pub cache_bytes: u64,
    /// An estimate of the memory that finds stored entities: cached heads, filters and summaries.
    pub lookup_bytes: u64,
}

/// A replica's role in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Role {
    /// The replica accepts writes.
    Leader,
    /// The replica votes and follows the leader.
    Follower,
    /// The replica is requesting votes.
    Candidate,
    /// The replica follows the leader but does not vote.
    Learner,
    /// The replica is not, or not yet, a member of the group.
    Outside,
}

/// The statistics of one shard's replica on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaStats {
    /// The shard.
    pub shard: ShardId,
    /// The replica's role.
    pub role: Role,
    /// The leader, if known.
    pub leader: Option<Member>,
    /// The Raft term.
    pub term: Term,
    /// The voters.
    pub voters: BTreeSet<Member>,
    /// The index of the last entry in the replica's log.
    pub last_index: Option<u64>,
    /// The index of the last entry that the replica knows to be committed.
    pub commit_index: Option<u64>,
    /// The index of the last applied entry.
    pub applied_index: Option<u64>,
    /// The number of terms in which the replica was a candidate or the leader.
    pub elections: u64,
    /// How often the replica saw the leadership pass to a different member.
    pub leader_changes: u64,
    /// On the leader, how far each other replica is behind.
    pub lag: BTreeMap<Member, Lag>,
}

/// How far a replica is behind its leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lag {
    /// The number of entries that it lacks, or `None` if it has not responded to this leader.
    pub entries: Option<u64>,
    /// The age of the oldest entry that it lacks, or zero if it lacks none. Entries of earlier
    /// leaders count as written at the election.
    pub age: Duration,
}
