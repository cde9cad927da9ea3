//! Each node's throughput, latency and errors.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A node's statistics. Totals count from the node's start, so subtract two samples to get a rate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct NodeStats {
    /// The node number.
    pub node: u32,
    /// The time of the sample, by the node's clock.
    pub at_ms: u64,
    /// The number of commands that the node's entities have accepted.
    pub commands_total: u64,
    /// The number of commands that failed, including those that were never accepted.
    pub rejected_total: u64,
    /// The same number by reason, such as `busy` or `timeout`. Omits reasons that never occurred.
    pub rejected_by_reason: BTreeMap<String, u64>,
    /// The number of accepted commands that have no reply yet.
    pub commands_open: u64,
    /// The number of entities in memory.
    pub entities_active: u64,
    /// The time from a command's arrival on this node to its reply.
    pub command_latency: Latency,
    /// The time from proposing a log entry to its commit, in the shards that the node leads.
    pub commit_latency: Latency,
    /// The size of the files in the data directory, or null if the disk does not respond.
    pub disk_used_bytes: Option<u64>,
    /// The free space of the log's file system, or null if it is unknown.
    pub disk_available_bytes: Option<u64>,
    /// The shards of which the node has a replica.
    pub shards: Vec<ShardStats>,
}

/// A histogram of durations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Latency {
    /// The inclusive upper bound of each bucket but the last, in microseconds.
    pub bounds_us: Vec<u64>,
    /// The number of durations in each bucket, not including those in lower buckets. The last
    /// bucket has those above the highest bound.
    pub counts: Vec<u64>,
}

/// The load on one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ShardStats {
    /// The shard's number.
    pub shard: u16,
    /// The rate of commands that the node accepts for the shard, smoothed over a few seconds.
    pub commands_per_s: u64,
}
