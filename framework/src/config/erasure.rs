//! Settings of erasure.

use serde::{Deserialize, Serialize};

/// Settings of [erasure](crate::erasure).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ErasureSection {
    /// The time within which an erasure must be complete, in milliseconds. After that it is
    /// reported as overdue. It waits for projections for at most half of this time.
    pub deadline_ms: u64,
    /// The shortest pause between two purges of a node's files, in milliseconds. The erasures that
    /// are requested meanwhile share the next purge.
    pub interval_ms: u64,
}

impl Default for ErasureSection {
    fn default() -> Self {
        Self { deadline_ms: 3_600_000, interval_ms: 10_000 }
    }
}
