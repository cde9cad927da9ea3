//! Rare ways through the crates, taken often in some runs: where the build has them (feature `planted`).

use crate::scenarios::storage::Report;

/// Every so many seeds one runs like that. The others go on as they did before there was this.
const EVERY: u64 = 5;

/// Runs a seed, if it is its turn with rare things, and counts what happened.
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
