//! Settings of projections.

use serde::{Deserialize, Serialize};

/// Settings of projections.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ProjectionsSection {
    /// How long an event that is due for deletion is kept for a projection that has not read it, in
    /// milliseconds from the event's timestamp.
    pub max_deletion_delay_ms: u64,
}

impl Default for ProjectionsSection {
    fn default() -> Self {
        Self { max_deletion_delay_ms: 7 * 24 * 3_600_000 }
    }
}
