//! Planted bugs that the simulation of sites must detect.

use crate::scenarios::planting::bugs;

bugs! {
    /// A bug that can be planted in the replication between sites. All need the `planted` feature.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Planted {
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
