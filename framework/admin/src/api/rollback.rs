//! The check of a rollback.
//!
//! | Route under `/api/v1` | Parameters or body | Response |
//! |---|---|---|
//! | `POST /rollback-check` | `after`, `limit`, the release's schema file | [`RollbackPage`] |

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{EntityName, ShardProblem};

/// An entity that prevents a rollback.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct RollbackObstacle {
    /// The entity.
    pub entity: EntityName,
    /// The event, snapshot or pending command that the release cannot read, and what would happen.
    pub reason: String,
}

/// One step of the check. It can be empty and still have a `next`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct RollbackPage {
    /// The entities that prevent the rollback.
    pub obstacles: Vec<RollbackObstacle>,
    /// The `after` of the next page, or null if the scan is complete.
    pub next: Option<String>,
    /// The shards and entities that this step had to skip.
    pub unreachable: Vec<ShardProblem>,
}
