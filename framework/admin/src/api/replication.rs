//! Changing the replication factor.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A request to change the replication factor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplicationRequest {
    /// Why the change is made.
    #[serde(default)]
    pub reason: String,
    /// The number of nodes that store each event.
    #[schema(minimum = 1, maximum = 9)]
    pub factor: u8,
}
