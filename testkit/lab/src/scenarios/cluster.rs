//! The preset of [`everything`](super::everything) for a single cluster.
//!
//! Three to five nodes run the features that need no outside system, under a long load with frequent
//! faults. Their clocks can be wrong by an hour, which the checks of backups and sites do not allow.

use super::{
    everything::{Preset, simulate},
    seed::run_seed,
};
use crate::scenarios::{everything::Planted, prelude::*};

/// Runs one seed. If `trace` is set, prints a trace to standard error.
#[must_use]
pub fn run(seed: u64, trace: bool) -> Report {
    let run = || simulate(seed, Preset::Cluster, trace, |_| {});
    run_seed("cluster", seed, None::<Planted>, trace, run)
}
