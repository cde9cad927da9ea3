//! Planted bugs that the backup simulation must detect.

use crate::scenarios::planting::bugs;

bugs! {
    /// A bug that can be planted in the archiver. All of them need the `planted` feature.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Planted {
        /// Each shard is cut at its own moment.
        IndependentCuts = "independent-cuts", plants backup::IndependentCuts;
        /// Full backups omit the snapshots that cover deleted events.
        MissingSnapshot = "missing-snapshot", plants backup::MissingSnapshot;
        /// Retention removes objects that the oldest full backup needs.
        EagerRetention = "eager-retention", plants backup::EagerRetention;
    }
    const ALL: &[Self];
}
