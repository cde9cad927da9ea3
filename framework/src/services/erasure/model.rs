//! The status of an erasure, and the reasons why one cannot begin.

use duractor_journal::{CommitStatus, EntityId, NodeId, Tenant, Timestamp, erasure::Erasure};
use serde::{Deserialize, Serialize};

use crate::entity::error::AskError;

/// The progress of an erasure. It never contains the entity's key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ErasureStatus {
    /// The erasure.
    pub erasure: Erasure,
    /// How far it has come.
    pub stage: ErasureStage,
    /// When it was committed.
    pub requested: Timestamp,
    /// When it must be purged, according to `erasure.deadline_ms`.
    pub deadline: Timestamp,
    /// Whether it is not purged after its deadline.
    pub overdue: bool,
    /// When every node, the backups and the other sites had confirmed it. Earlier backups may
    /// [still have the data](ErasureStage::Expiring).
    #[serde(rename = "completed")]
    pub purged: Option<Timestamp>,
    /// The nodes that have not confirmed their purge.
    pub pending_nodes: Vec<PendingNode>,
    /// What holds the erasure up before the nodes can purge, or after they have: the backups or
    /// another site.
    pub waiting_for: Option<String>,
    /// Nodes of cluster level 9 require this field in a message.
    #[serde(skip_deserializing)]
    pub(super) missed_projections: [(); 0],
}

/// The stages of an erasure, in order. The entity is unavailable in all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ErasureStage {
    /// Projections are being told, and the framework's own entities are forgetting the key.
    Preparing,
    /// The nodes, the backups and the other sites are removing the data.
    Purging,
    /// The data is gone from every member's files, the sites in `site.peers` have confirmed the
    /// erasure, and no restore brings the entity back. Earlier backups have its data until
    /// retention removes them. The deadline does not apply to this stage.
    Expiring,
    /// The data is gone from the cluster's backup location too.
    Complete,
}

/// A node that may still have an erased entity's data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PendingNode {
    /// The node. A standalone node is node 1.
    pub node: NodeId,
    /// Why it has not finished.
    pub reason: String,
}

/// The result of erasing a tenant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct TenantErasure {
    /// The number of entities that this call erased. It may be too low if a node failed meanwhile.
    pub erased: u64,
    /// Whether the tenant has no entities left. It is false only if a time limit ended the call.
    pub is_finished: bool,
    /// A time by which all of the erasures were committed. See
    /// [`Node::is_purged`](crate::Node::is_purged).
    pub committed: Timestamp,
}

/// The reason why an entity was not erased.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum EraseError {
    /// Nothing was ever stored for the entity. The key is probably mistyped.
    #[error("nothing is stored for the entity {entity}; check its kind and key")]
    NotFound {
        /// The entity.
        entity: EntityId,
    },
    /// The entity has deliveries or calls that did not complete within a few seconds, and would be lost.
    #[error(
        "{entity} has {count} pending deliveries or calls to activities; retry when they have completed, or force the erasure to discard them"
    )]
    PendingDeliveries {
        /// The entity.
        entity: EntityId,
        /// The number of deliveries and calls.
        count: u64,
    },
    /// The entity did not become free within a few seconds. Retry later.
    #[error("{entity} is locked by a transaction, or is busy; retry later")]
    Locked {
        /// The entity.
        entity: EntityId,
    },
    /// The entity is one of the framework's own, or the node cannot erase.
    #[error("cannot erase: {reason}")]
    Unsupported {
        /// The cause.
        reason: String,
    },
    /// The request failed like a command. It is safe to repeat.
    #[error(transparent)]
    Ask(#[from] AskError),
    /// Some of a tenant's entities did not become free within a few seconds. It is safe to repeat.
    #[error(
        "the tenant {tenant} is partly erased, but some of its entities are locked by a \
         transaction or are busy; repeat the erasure"
    )]
    TenantInUse {
        /// The tenant.
        tenant: Tenant,
    },
    /// A tenant's erasure failed after it may have erased some entities. It is safe to repeat.
    #[error("the tenant may be partly erased; repeat the erasure: {0}")]
    Interrupted(#[source] AskError),
}

impl EraseError {
    /// Returns whether the entity may have been erased nevertheless.
    #[must_use]
    pub fn commit_status(&self) -> CommitStatus {
        match self {
            Self::Ask(error) => error.commit_status(),
            Self::TenantInUse { .. } | Self::Interrupted(_) => CommitStatus::Unknown,
            _ => CommitStatus::None,
        }
    }
}
