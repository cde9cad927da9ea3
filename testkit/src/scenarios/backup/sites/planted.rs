//! Planted bugs that the simulation of sites must detect.

/// A bug that can be planted in the replication between sites. All need the `planted` feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Defect {
    /// A standby applies the changes of a cut before it has received all of them.
    PartialCuts,
    /// A switchover does not wait for the writes that precede the pause.
    HastySwitchover,
    /// A primary ignores the promotion of another site.
    NoFencing,
    /// A standby does not copy the wakeup indexes.
    StandbyLosesWakeups,
    /// Of two concurrent writes to a multi-site state, each site keeps the one that arrives last.
    LastArrivalWins,
}

impl Defect {
    /// All defects.
    pub const ALL: &'static [Self] = &[
        Self::PartialCuts,
        Self::HastySwitchover,
        Self::NoFencing,
        Self::StandbyLosesWakeups,
        Self::LastArrivalWins,
    ];

    /// Returns the name used on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::PartialCuts => "partial-cuts",
            Self::HastySwitchover => "hasty-switchover",
            Self::NoFencing => "no-fencing",
            Self::StandbyLosesWakeups => "standby-loses-wakeups",
            Self::LastArrivalWins => "last-arrival-wins",
        }
    }
}

/// Plants a defect on this thread, or removes it.
#[cfg(feature = "planted")]
pub(super) fn plant(defect: Option<Defect>) {
    use duractor::planted::Defect as InNode;
    use duractor_backup::planted::Bug;
    let (bug, in_node) = match defect {
        None => (None, None),
        Some(Defect::PartialCuts) => (Some(Bug::PartialCuts), None),
        Some(Defect::HastySwitchover) => (Some(Bug::HastySwitchover), None),
        Some(Defect::NoFencing) => (Some(Bug::NoFencing), None),
        Some(Defect::StandbyLosesWakeups) => (None, Some(InNode::StandbyLosesWakeups)),
        Some(Defect::LastArrivalWins) => (None, Some(InNode::LastArrivalWins)),
    };
    duractor_backup::planted::plant(bug);
    duractor::planted::plant_defect(in_node);
}

#[cfg(not(feature = "planted"))]
pub(super) fn plant(_defect: Option<Defect>) {}
