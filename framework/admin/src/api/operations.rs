//! Requests that change the cluster, and their results.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::status::DrainKind;

/// A change that has no parameters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Reason {
    /// Why the change is made: one line of at most 1,000 characters, for the audit log.
    pub reason: String,
}

/// A request to drain or decommission a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DrainRequest {
    /// Why the change is made.
    pub reason: String,
    /// How long to wait for completion before responding with 202. Defaults to 30,000.
    pub wait_ms: Option<u32>,
}

/// A request to remove a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RemoveRequest {
    /// Why the change is made.
    pub reason: String,
    /// Whether to remove the node even if it is up.
    pub force: bool,
}

/// A request to change a shard's leader.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TransferRequest {
    /// Why the change is made.
    pub reason: String,
    /// The new leader, which stays the shard's preferred leader. Null removes the preference.
    pub node: Option<u32>,
}

/// A request to change the log filter until the next restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LogLevelRequest {
    /// Why the change is made.
    #[serde(default)]
    pub reason: String,
    /// The filter in `RUST_LOG` syntax, such as `info,duractor=debug`.
    pub filter: String,
    /// The node to change, or null for all nodes.
    #[serde(default)]
    pub node: Option<u32>,
}

/// The result of a change that has nothing else to report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Done {
    /// What was done.
    pub message: String,
}

/// The progress of a node's drain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct DrainProgress {
    /// The node number.
    pub node: u32,
    /// What the drain moves off the node.
    pub mode: DrainKind,
    /// The reason given for the drain.
    pub reason: String,
    /// The shards that the node still leads.
    pub leads: Vec<u16>,
    /// The shards of which the node still has a replica.
    pub keeps: Vec<u16>,
    /// Whether the drain has moved everything that it should.
    pub done: bool,
    /// Whether the node can be stopped without any shard losing its leader or its quorum.
    pub safe_to_stop: bool,
    /// Why the node cannot be stopped, or empty if it can.
    pub why: String,
}

/// The moves that rebalancing would make.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Plan {
    /// Why rebalancing is suspended, if it is.
    pub suspended: Option<String>,
    /// The moves, ordered by shard.
    pub moves: Vec<PlannedMove>,
    /// The shards without a leader, whose moves are unknown.
    pub unknown: Vec<u16>,
}

/// One planned move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct PlannedMove {
    /// The shard.
    pub shard: u16,
    /// Whether the leadership moves. Otherwise replicas do.
    pub leadership: bool,
    /// The nodes that lose the leadership or a replica.
    pub from: Vec<u32>,
    /// The nodes that gain the leadership or a replica.
    pub to: Vec<u32>,
    /// The reason for the move.
    pub reason: String,
}
