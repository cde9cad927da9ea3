//! Settings of projections.

use super::declare::section;

section! {
    /// Settings of projections.
    #[non_exhaustive]
    #[serde(default)]
    ProjectionsSection = "projections" {
        /// Longest time that an event is kept from deletion for a projection that has not read it.
        /// It counts from the event's timestamp, and defaults to ten years.
        max_deletion_delay_ms: u64 = 315_360_000_000 => Number(0, 315_360_000_000),
    }
}
