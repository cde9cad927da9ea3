//! Settings of erasure.

use super::defaults::section_with_defaults;

section_with_defaults! {
    /// Settings of [erasure](crate::erasure).
    ErasureSection {
        /// The time within which an erasure must be complete, in milliseconds. After that it is
        /// reported as overdue. It waits for projections for at most half of this time.
        pub deadline_ms: u64 = 3_600_000,
        /// The shortest pause between two purges of a node's files, in milliseconds. The erasures
        /// that are requested meanwhile share the next purge.
        pub interval_ms: u64 = 10_000,
    }
}
