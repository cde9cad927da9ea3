//! Settings of erasure.

use std::time::Duration;

use super::defaults::section_with_defaults;

section_with_defaults! {
    /// Settings of [erasure](crate::erasure).
    ErasureSection {
        /// The time within which an erasure must be complete, in milliseconds. After that it is
        /// reported as overdue.
        pub deadline_ms: u64 = 3_600_000,
        /// The shortest pause between two purges of a node's files, and between two rewrites of a
        /// read model, in milliseconds. The erasures that are requested meanwhile share the next.
        pub interval_ms: u64 = 10_000,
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
