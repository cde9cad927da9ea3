//! Deliberate bugs that simulations must detect. A planted bug applies only to the thread that sets
//! it.

use std::cell::Cell;

/// A bug that can be planted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Bug {
    /// Each shard is cut at its own moment, without holding the others.
    IndependentCuts,
    /// Full backups omit the snapshots that cover deleted events.
    MissingSnapshot,
    /// Retention also removes the changes that were archived while the oldest full backup ran.
    EagerRetention,
    /// A standby applies the changes of a cut before it has received all of them.
    PartialCuts,
    /// A switchover does not wait for the writes that precede the pause.
    HastySwitchover,
    /// A primary ignores the promotion of another site.
    NoFencing,
}

thread_local! {
    static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
}

/// Plants a bug on this thread, or removes it with `None`.
pub fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}

pub(crate) fn is(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}
