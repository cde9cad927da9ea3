//! Erasing entities.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Problem, ShardProblem};

/// A request to erase an entity.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct EraseRequest {
    /// Why the entity is erased, for the audit log.
    pub reason: String,
    /// Whether to discard the entity's pending deliveries and calls, instead of failing if it has any.
    pub force: bool,
}

/// The progress of an erasure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ErasureInfo {
    /// The digest of the entity's kind and key, which the audit log has in place of the key.
    pub id: String,
    /// The entity's shard.
    pub shard: u16,
    /// How far the erasure has come.
    pub stage: ErasureStage,
    /// When it was committed.
    pub requested_ms: u64,
    /// When it must be purged.
    pub deadline_ms: u64,
    /// Whether it is not purged after its deadline.
    pub overdue: bool,
    /// When every node had confirmed that the data is gone. Earlier backups may still have it.
    pub purged_ms: Option<u64>,
    /// The nodes that have not confirmed it, each with the reason.
    pub pending_nodes: Vec<Problem>,
    /// What holds the erasure up, other than those nodes.
    pub waiting_for: Option<String>,
}

/// The stages of an erasure, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ErasureStage {
    /// Projections are being told, and the framework's own entities are forgetting the key.
    Preparing,
    /// The nodes are removing the data from their files.
    Purging,
    /// The data is gone from every member's files, but earlier backups have it until they expire.
    Expiring,
    /// The data is gone from every member's files, and from the cluster's backups.
    Complete,
}

/// The erasures that are not yet purged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Erasures {
    /// A page of them, oldest first.
    pub erasures: Vec<ErasureInfo>,
    /// The number of all.
    pub total: u64,
    /// The shards that did not reply.
    pub unreachable: Vec<ShardProblem>,
}
