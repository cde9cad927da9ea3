//! The preset of [`everything`](crate::scenarios::everything) for two or three sites.
//!
//! Standbys join a primary under a long load with every fault, and an operator switches between the
//! sites. In most runs, the primary is then cut off and a standby is promoted.

mod planted;

use crate::scenarios::{
    everything::{Preset, simulate},
    prelude::*,
    seed::run_seed,
};

pub use self::planted::Planted;

/// Runs one seed. If `trace` is set, prints a trace to standard error.
#[must_use]
pub fn run(seed: u64, bug: Option<Planted>, trace: bool) -> Report {
    run_seed("sites", seed, bug, trace, || simulate(seed, Preset::Sites, trace, |_| {}))
}
