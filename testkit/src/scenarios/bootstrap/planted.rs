//! Planted bugs that the bootstrap simulation must detect.

/// A bug that can be planted in the forming of a cluster. All of them need the `planted` feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Defect {
    /// Any `cluster.bootstrap_expect` empty nodes that see each other form a cluster.
    FormsWithAnyNodes,
    /// Node 1 forms a cluster once a majority of the founders are empty.
    FormsWithMajority,
    /// A new cluster starts to serve before the other founders have joined it.
    FoundersNotAwaited,
}

impl Defect {
    /// All defects.
    pub const ALL: &'static [Defect] =
        &[Defect::FormsWithAnyNodes, Defect::FormsWithMajority, Defect::FoundersNotAwaited];

    /// Returns the name used on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Defect::FormsWithAnyNodes => "forms-with-any-nodes",
            Defect::FormsWithMajority => "forms-with-majority",
            Defect::FoundersNotAwaited => "founders-not-awaited",
        }
    }
}

/// Plants a defect on this thread, or removes it.
#[cfg(feature = "planted")]
pub(super) fn plant(defect: Option<Defect>) {
    use duractor::planted::Defect as Framework;
    duractor::planted::plant_defect(defect.map(|defect| match defect {
        Defect::FormsWithAnyNodes => Framework::FormsWithAnyNodes,
        Defect::FormsWithMajority => Framework::FormsWithMajority,
        Defect::FoundersNotAwaited => Framework::FoundersNotAwaited,
    }));
}

#[cfg(not(feature = "planted"))]
pub(super) fn plant(_defect: Option<Defect>) {}
