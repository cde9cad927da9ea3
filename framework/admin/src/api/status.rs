//! The status of the cluster, its nodes and its shards.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{common::Problem, lineage::LineageStatus, site::SiteStatus};

/// The status of the whole cluster. A standalone node appears as a cluster with one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Status {
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's id in hexadecimal, or null for a standalone node.
    pub cluster_id: Option<String>,
    /// The node that answered.
    pub node: u32,
    /// The time of the answer, by that node's clock.
    pub at_ms: u64,
    /// The overall health.
    pub health: Health,
    /// The revision of the cluster state.
    pub revision: u64,
    /// The number of nodes that should store each event.
    pub replication: u8,
    /// How many more nodes can fail before a shard loses its quorum. Only replicas that can
    /// acknowledge writes count.
    pub failures_survived: u32,
    /// The members.
    pub nodes: Vec<NodeStatus>,
    /// All shards.
    pub shards: Vec<ShardStatus>,
    /// The problems that the nodes report.
    pub problems: Vec<Problem>,
    /// The state of rebalancing, or null if there is no cluster leader to report it.
    pub rebalance: Option<RebalanceStatus>,
    /// The lineage of the data.
    #[serde(default)]
    pub lineage: LineageStatus,
    /// The cluster's state as a site, or null if replication between sites is off.
    #[serde(default)]
    pub site: Option<SiteStatus>,
    /// The shard that is being split.
    #[serde(default)]
    pub splitting: Option<u16>,
    /// The number of erasures that are not complete.
    #[serde(default)]
    pub pending_erasures: u64,
    /// The state of a two-node cluster's witness, or null if the answering node has none.
    #[serde(default)]
    pub witness: Option<WitnessStatus>,
}

/// The state of a two-node cluster with a witness.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct WitnessStatus {
    /// Whether some shard acknowledges writes that are on only one disk.
    pub single_copy: bool,
    /// Whether the answering node can use the witness.
    pub reachable: bool,
    /// Whether both nodes are in sync, and either would continue if the other failed.
    pub protected: bool,
    /// Whether the answering node has lost the other, and is about to continue alone.
    #[serde(default)]
    pub taking_over: bool,
}

/// The overall health of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Health {
    /// Every shard has a leader, and no node reports a problem.
    Healthy,
    /// Every shard has a leader, but there are problems.
    Degraded,
    /// At least one shard has no leader, or the site is fenced or has no confirmed role.
    Unavailable,
}

/// The status of one member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The node number.
    pub node: u32,
    /// The number and incarnation, such as `2.1`.
    pub member: String,
    /// The address that other nodes dial. Empty for a standalone node.
    pub address: String,
    /// The membership phase.
    pub phase: Phase,
    /// Whether the answering node can reach this one.
    pub up: bool,
    /// Whether the node's `/readyz` succeeds, or null if the node did not say.
    pub ready: Option<bool>,
    /// The node's drain, if it is drained.
    pub drain: Option<DrainKind>,
    /// The node's zone.
    pub zone: String,
    /// The node's roles.
    pub roles: Vec<String>,
    /// The application's version.
    pub version: String,
    /// The number of shards that the node leads.
    pub leads: u32,
    /// The number of shards in which the node is a voter.
    pub replicas: u32,
    /// The state of the disk that holds the node's log, or null if it is unknown or there is no log.
    #[serde(default)]
    pub disk: Option<DiskState>,
    /// Duractor's version, or null if the node did not answer.
    #[serde(default)]
    pub duractor: Option<String>,
    /// The commit of Duractor, or null if it is unknown.
    #[serde(default)]
    pub commit: Option<String>,
    /// Whether the data directory is a copy, or null if the node has neither backups nor tiered
    /// history, or did not say.
    #[serde(default)]
    pub directory: Option<DirectoryState>,
}

/// How a data directory relates to the one in which its node ran before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum DirectoryState {
    /// The data has stayed where it was, or its move was confirmed.
    Original,
    /// The disk has no world-wide id and was mounted again, so it may be a clone. This needs no
    /// action.
    Remounted,
    /// The directory was copied, or its volume was cloned.
    Copy,
}

/// A node that has recorded that its data directory was moved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ConfirmedMove {
    /// The node number.
    pub node: u32,
    /// The directory's state before.
    pub was: Option<DirectoryState>,
}

/// How much space a node's disk has left.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum DiskState {
    /// There is enough space.
    Ok,
    /// Less than 5% is free, or less than four log segments.
    Low,
    /// The log cannot get more space.
    Full,
}

/// The membership phase of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// The node is receiving the cluster state.
    Joining,
    /// The node is a full member.
    Joined,
    /// The node is handing off its shards.
    Leaving,
    /// The node is being removed from its shards.
    Removing,
}

/// What a drain moves off a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DrainKind {
    /// Its leaderships.
    Leaderships,
    /// Its leaderships and replicas.
    Decommission,
}

/// The status of one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ShardStatus {
    /// The shard's number.
    pub shard: u16,
    /// The leader's node number, or null if there is none.
    pub leader: Option<u32>,
    /// The Raft term.
    pub term: u64,
    /// The index of the last log entry.
    pub last_index: Option<u64>,
    /// The index of the last applied entry.
    pub applied_index: Option<u64>,
    /// The replicas, including the leader's. Empty if no reachable node has one.
    pub replicas: Vec<ReplicaStatus>,
}

/// The status of one replica of a shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ReplicaStatus {
    /// The node that has the replica.
    pub node: u32,
    /// Whether the replica is a voter. Otherwise it is a learner.
    pub voter: bool,
    /// The number of the leader's entries that the replica lacks, or null if unknown.
    pub lag_entries: Option<u64>,
    /// The age of the oldest entry that the replica lacks, or null if unknown.
    pub lag_ms: Option<u64>,
}

/// The state of rebalancing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct RebalanceStatus {
    /// Why rebalancing is suspended, if it is.
    pub suspended: Option<String>,
    /// The moves in progress.
    pub moves: Vec<MoveStatus>,
    /// The shards that are waiting to be moved.
    pub waiting: Vec<u16>,
}

/// A move of a replica or a leadership that is in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct MoveStatus {
    /// The shard.
    pub shard: u16,
    /// The shard's leader.
    pub from: Option<u32>,
    /// The receiving node, or null if replicas are only being removed.
    pub to: Option<u32>,
    /// Whether the leadership moves. Otherwise a replica does.
    pub leadership: bool,
    /// The number of entries that the receiving node lacks.
    pub lag_entries: Option<u64>,
    /// The number of bytes sent so far, while the whole shard is being copied.
    pub copied_bytes: Option<u64>,
    /// When the move began.
    pub since_ms: u64,
}

/// One page of the cluster's change history, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct History {
    /// The changes.
    pub changes: Vec<ClusterChange>,
    /// The `from` of the next page, or null if this is the last.
    pub next: Option<u64>,
}

/// One change to the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ClusterChange {
    /// The revision that the change produced.
    pub revision: u64,
    /// When the change was recorded.
    pub at_ms: u64,
    /// A description of the change.
    pub what: String,
    /// The reason for the change.
    pub reason: String,
}

/// A shard that is worth splitting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SplitAdvice {
    /// The shard's number.
    pub shard: u16,
    /// Why it should be split.
    pub reason: String,
}
