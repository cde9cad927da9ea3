//! Settings of projections.

use super::defaults::section_with_defaults;

section_with_defaults! {
    /// Settings of projections.
    ProjectionsSection {
        /// How long an event that is due for deletion is kept for a projection that has not read
        /// it, in milliseconds from the event's timestamp. Defaults to ten years.
        pub max_deletion_delay_ms: u64 = 315_360_000_000,
    }
}
