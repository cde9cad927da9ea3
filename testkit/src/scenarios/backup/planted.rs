//! Planted bugs that the backup simulation must detect.

/// A bug that can be planted in the archiver. All of them need the `planted` feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Defect {
    /// Each shard is cut at its own moment.
    IndependentCuts,
    /// Full backups omit the snapshots that cover deleted events.
    MissingSnapshot,
    /// Retention removes objects that the oldest full backup needs.
    EagerRetention,
}

impl Defect {
    /// All defects.
    pub const ALL: &'static [Defect] =
        &[Defect::IndependentCuts, Defect::MissingSnapshot, Defect::EagerRetention];

    /// Returns the name used on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Defect::IndependentCuts => "independent-cuts",
            Defect::MissingSnapshot => "missing-snapshot",
            Defect::EagerRetention => "eager-retention",
        }
    }
}

/// Plants a defect on this thread, or removes it.
#[cfg(feature = "planted")]
pub(super) fn plant(defect: Option<Defect>) {
    use duractor_backup::planted::Bug;
    duractor_backup::planted::plant(defect.map(|defect| match defect {
        Defect::IndependentCuts => Bug::IndependentCuts,
        Defect::MissingSnapshot => Bug::MissingSnapshot,
        Defect::EagerRetention => Bug::EagerRetention,
    }));
}

#[cfg(not(feature = "planted"))]
pub(super) fn plant(_defect: Option<Defect>) {}
