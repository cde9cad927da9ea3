//! The preset of [`everything`](super::everything) for continuous backup and restore.
//!
//! A standalone node or a cluster backs up to a failing store, under a long load with every fault.
//! Several points are then restored, also from a copy of the store that was taken amid the faults.

mod planted;
pub mod sites;

use super::{
    everything::{Preset, simulate},
    seed::run_seed,
};
use crate::scenarios::prelude::*;

pub use planted::Planted;

/// Runs one seed. If `trace` is set, prints a trace to standard error.
#[must_use]
pub fn run(seed: u64, bug: Option<Planted>, trace: bool) -> Report {
    run_seed("backup", seed, bug, trace, || simulate(seed, Preset::Backup, trace, |_| {}))
}
