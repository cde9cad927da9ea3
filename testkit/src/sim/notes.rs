//! The logical clock, the generator and the coverage marks of one run.

use std::collections::{BTreeMap, BTreeSet};

use duractor::testing::replace_marks;
use parking_lot::Mutex;

use crate::simulator::{report::unwatched, rng::Rng};

/// What a run keeps besides its trace and counters.
pub(super) struct Notes {
    rng: Mutex<Rng>,
    clock: Mutex<u64>,
    /// The entities whose replies cannot be checked against their journals.
    pub(super) not_checked: Mutex<BTreeSet<String>>,
    /// The kinds and keys of the workflows that may be quarantined at the end.
    pub(super) may_be_quarantined: Mutex<BTreeSet<(&'static str, String)>>,
}

impl Notes {
    pub(super) fn new(rng: Rng) -> Self {
        let (clock, not_checked, may_be_quarantined) = Default::default();
        Self { rng: Mutex::new(rng), clock, not_checked, may_be_quarantined }
    }

    /// Returns a strictly increasing logical time.
    pub(super) fn tick(&self) -> u64 {
        let mut clock = self.clock.lock();
        *clock += 1;
        *clock
    }

    pub(super) fn fork_rng(&self) -> Rng {
        self.rng.lock().fork()
    }
}

/// Starts recording coverage marks on this thread.
pub(super) fn begin_marks() {
    replace_marks(Some(BTreeMap::new()));
}

/// Stops recording and returns each mark with the number of times it was true.
pub(super) fn take_marks() -> BTreeMap<&'static str, u64> {
    replace_marks(None).unwrap_or_default()
}

/// Runs a closure without recording its marks or treating a panic as a violation. Returns `None` if
/// it panics.
pub(super) fn isolated<T>(run: impl FnOnce() -> T) -> Option<T> {
    let marks = replace_marks(None);
    let ran = unwatched(run);
    replace_marks(marks);
    ran
}
