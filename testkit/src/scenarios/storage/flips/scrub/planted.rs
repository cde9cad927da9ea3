//! Planted bugs in the scrub, which the trials must find.

/// A bug in the scrub.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Planted {
    /// The index of a sealed file is not verified.
    SkipsIndex,
    /// A digest reflects deletions that were applied after its cut.
    IgnoresCut,
}

impl Planted {
    /// All bugs.
    pub const ALL: &[Planted] = &[Planted::SkipsIndex, Planted::IgnoresCut];

    /// Returns the command-line name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Planted::SkipsIndex => "scrub-skips-index",
            Planted::IgnoresCut => "digest-ignores-cut",
        }
    }
}

/// Plants a bug on this thread, or removes it.
#[cfg(feature = "planted")]
pub(super) fn plant(bug: Option<Planted>) {
    use duractor_journal::planted::{Scrub, plant_in_scrub};
    plant_in_scrub(bug.map(|bug| match bug {
        Planted::SkipsIndex => Scrub::SkipsIndex,
        Planted::IgnoresCut => Scrub::IgnoresCut,
    }));
}

#[cfg(not(feature = "planted"))]
pub(super) fn plant(_bug: Option<Planted>) {}
