//! Crash-consistency tests of the log and the snapshot store on the simulated disk.
//!
//! Each seed is one history: a configuration, a workload and several process lifetimes, each ending
//! in a crash at some disk operation, a kill or a graceful shutdown. After each lifetime,
//! everything is read back and compared with a model of what the store has acknowledged. This
//! checks invariants **A** (an acknowledged event is never lost, reordered, changed or duplicated)
//! and **S** (nothing is silently wrong) from `docs/internals/ARCHITECTURE.md`.
//!
//! Each module uses only those listed above it:
//!
//! | module | contents |
//! |---|---|
//! | `planted` | bugs that the tests must find, in a disk wrapper or inside the crates |
//! | `plan` | one lifetime's faults, crash point and ending |
//! | `keys` | the encryption keys, which a third of the seeds enable and rotate |
//! | `content` | random batches with self-describing records |
//! | `model` | the log's allowed contents, derived from its responses |
//! | `read` | reads everything and checks it against the model |
//! | [`log`] | the scenario for the log |
//! | [`snapshot`] | the scenario for the snapshot store |
//! | [`flips`] | bit flips in files that were closed gracefully |
//!
//! The `sim` binary runs these scenarios over many seeds.

#[cfg(test)]
mod checkpoint;
mod content;
pub mod flips;
mod keys;
pub mod log;
mod model;
mod plan;
mod planted;
mod read;
pub mod snapshot;

use duractor_testkit::__private::named_enum;

use crate::scenarios::Report;

pub use planted::Planted;
pub(crate) use planted::env_with;

named_enum! {
    /// A scenario that is run over many seeds.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Scenario {
        /// Crashes and faults of the log; see [`log`].
        Log = "log",
        /// Crashes and faults of the snapshot store; see [`snapshot`].
        Snapshot = "snapshot",
        /// Bit flips in the files of both; see [`flips`].
        Flips = "flips",
    }
    pub fn name;
    const ALL: [Self; 3];
}

impl Scenario {
    /// Runs one seed. If `trace` is set, prints every step to standard error.
    #[must_use]
    pub fn run(self, seed: u64, planted: Option<Planted>, trace: bool) -> Report {
        match self {
            Scenario::Log => log::run(seed, planted, trace),
            Scenario::Snapshot => snapshot::run(seed, planted, trace),
            Scenario::Flips => flips::run(seed, planted, trace),
        }
    }
}
