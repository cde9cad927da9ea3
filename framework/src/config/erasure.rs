//! Settings of erasure.

use std::time::Duration;

use super::declare::section;

section! {
    /// Settings of [erasure](crate::erasure).
    #[non_exhaustive]
    #[serde(default)]
    ErasureSection = "erasure" {
        /// Time within which an erasure must be complete on every node; later, it is overdue.
        deadline_ms: u64 = 3_600_000 => Number(1000, 31_536_000_000),
        /// Shortest pause between two purges of a node's files; erasures share the next purge. It
        /// also separates two rewrites of a read model.
        interval_ms: u64 = 10_000 => Number(0, 86_400_000),
    }
}

impl ErasureSection {
    /// The pause after a step is this many times its work, which limits it to a quarter of the time.
    pub(crate) const PAUSE_FACTOR: u32 = 3;

    /// Returns how long further erasures gather after a rewrite that took this long.
    pub(crate) fn pause_after(&self, worked: Duration) -> Duration {
        self.limit((worked * Self::PAUSE_FACTOR).max(Duration::from_millis(self.interval_ms)))
    }

    /// Limits a pause to an eighth of the deadline.
    pub(crate) fn limit(&self, pause: Duration) -> Duration {
        pause.min(Duration::from_millis(self.deadline_ms / 8))
    }
}
