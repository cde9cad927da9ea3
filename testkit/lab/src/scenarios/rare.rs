//! Makes some runs take rare code paths often, if the build includes them (feature `planted`).

use crate::scenarios::Report;

/// One seed in this many favors rare code paths. The other seeds are unaffected.
const EVERY: u64 = 5;

/// Runs a seed. If the seed is selected, enables rare code paths and adds their counts to the
/// report.
pub(crate) fn with(seed: u64, run: impl FnOnce() -> Report) -> Report {
    if seed % EVERY != EVERY - 1 {
        return run();
    }
    begin(seed);
    let mut report = run();
    report.counts.extend(end());
    report
}

#[cfg(feature = "planted")]
use duractor_journal::buggify::{begin, end};

#[cfg(not(feature = "planted"))]
fn begin(_: u64) {}

#[cfg(not(feature = "planted"))]
fn end() -> std::collections::BTreeMap<&'static str, u64> {
    std::collections::BTreeMap::new()
}
