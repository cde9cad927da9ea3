//! The presets of [`everything`](super::everything), and their planted bugs. Each has a long load.
//!
//! - `cluster`: three to five nodes run the features that need no store, under frequent faults.
//!   Their clocks can be wrong by an hour, which the checks of backups and sites do not allow.
//! - `backup`: a standalone node or a cluster backs up to a failing store. Several points are then
//!   restored, also from a copy of the store that was taken amid the faults.
//! - `sites`: standbys join a primary, and an operator switches between the sites. In most runs,
//!   the primary is then cut off and a standby is promoted.

use super::{
    everything::{Planted, Preset, simulate},
    planting::bugs,
    seed::run_seed,
};
use crate::scenarios::prelude::*;

bugs! {
    /// A bug that can be planted in the archiver. All of them need the `planted` feature.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum PlantedInBackup {
        /// Each shard is cut at its own moment.
        IndependentCuts = "independent-cuts", plants backup::IndependentCuts;
        /// Full backups omit the snapshots that cover deleted events.
        MissingSnapshot = "missing-snapshot", plants backup::MissingSnapshot;
        /// Retention removes objects that the oldest full backup needs.
        EagerRetention = "eager-retention", plants backup::EagerRetention;
    }
    const ALL: &[Self];
}

bugs! {
    /// A bug that can be planted in the replication between sites. All need the `planted` feature.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum PlantedInSites {
        /// A standby applies the changes of a cut before it has received all of them.
        PartialCuts = "partial-cuts", plants backup::PartialCuts;
        /// A switchover does not wait for the writes that precede the pause.
        HastySwitchover = "hasty-switchover", plants backup::HastySwitchover;
        /// A primary ignores the promotion of another site.
        NoFencing = "no-fencing", plants backup::NoFencing;
        /// A standby does not copy the wakeup indexes.
        StandbyLosesWakeups = "standby-loses-wakeups", plants node::StandbyLosesWakeups;
        /// Of two concurrent writes to a multi-site state, each site keeps the one that arrives
        /// last.
        LastArrivalWins = "last-arrival-wins", plants node::LastArrivalWins;
    }
    const ALL: &[Self];
}

/// Runs one seed of `cluster`. If `trace` is set, prints a trace to standard error.
#[must_use]
pub fn cluster(seed: u64, trace: bool) -> Report {
    let run = || simulate(seed, Preset::Cluster, trace, |_| {});
    run_seed("cluster", seed, None::<Planted>, trace, run)
}

/// Runs one seed of `backup`.
#[must_use]
pub fn backup(seed: u64, bug: Option<PlantedInBackup>, trace: bool) -> Report {
    run_seed("backup", seed, bug, trace, || simulate(seed, Preset::Backup, trace, |_| {}))
}

/// Runs one seed of `sites`.
#[must_use]
pub fn sites(seed: u64, bug: Option<PlantedInSites>, trace: bool) -> Report {
    run_seed("sites", seed, bug, trace, || simulate(seed, Preset::Sites, trace, |_| {}))
}
