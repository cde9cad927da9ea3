//! Runs one seed of a scenario.

use duractor_testkit::__private::watchdog::watch_seed;

use super::planting::{Bug, with_bug};
use crate::scenarios::prelude::*;

/// Runs a seed with a bug planted, and exits the process if it hangs.
pub(super) fn run_seed(
    scenario: &str,
    seed: u64,
    bug: Option<impl Bug>,
    trace: bool,
    run: impl FnOnce() -> Report,
) -> Report {
    let _watched = watch_seed(scenario, seed, bug.map(Bug::name), trace);
    with_bug(bug, run)
}

/// Runs a scenario in virtual time with the seed's generator. Reports any panic as a violation.
pub(super) fn simulate(seed: u64, scenario: impl AsyncFnOnce(Rng) -> Report) -> Report {
    watched(|report| {
        *report = paused_runtime()?.block_on(scenario(Rng::new(seed)));
        report.violation.take().map_or(Ok(()), Err)
    })
}
