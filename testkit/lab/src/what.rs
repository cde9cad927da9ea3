//! The scenarios, and the bugs that can be planted in them.

use std::sync::Arc;

use crate::scenarios::{
    Report, app, everything, journal,
    planting::Bug as _,
    presets,
    storage::{self, Scenario, flips::scrub},
};

/// A scenario that is run over many seeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum What {
    /// The storage of one node.
    Store(Scenario),
    /// Journal groups on several nodes.
    Journal,
    /// One cluster of complete nodes, under frequent faults.
    Cluster,
    /// An application on such a cluster, tested as users test theirs.
    App,
    /// Complete nodes that back up to a failing store, and restores from it.
    Backup,
    /// Several clusters that replicate to each other.
    Sites,
    /// A random choice of all features, faults and operators' mistakes.
    Everything,
}

impl What {
    /// Returns all scenarios.
    pub fn all() -> impl Iterator<Item = What> {
        use What::*;
        let others = [Journal, Cluster, App, Backup, Sites, Everything];
        Scenario::ALL.into_iter().map(Store).chain(others)
    }

    /// Returns the command-line name.
    pub fn name(self) -> &'static str {
        match self {
            What::Store(scenario) => scenario.name(),
            What::Journal => "journal",
            What::Cluster => "cluster",
            What::App => "app",
            What::Backup => "backup",
            What::Sites => "sites",
            What::Everything => "everything",
        }
    }

    /// Runs one seed, with one of this scenario's [`bugs`](Self::bugs) or with none.
    pub fn run(self, seed: u64, bug: Option<&Bug>, trace: bool) -> Report {
        if let Some(bug) = bug {
            return (bug.run)(seed, trace);
        }
        match self {
            What::Store(scenario) => scenario.run(seed, None, trace),
            What::Journal => journal::run(seed, None, trace),
            What::Cluster => presets::cluster(seed, trace),
            What::App => app::run(seed, trace),
            What::Backup => presets::backup(seed, None, trace),
            What::Sites => presets::sites(seed, None, trace),
            What::Everything => everything::run(seed, None, trace),
        }
    }

    /// Returns the bugs that this scenario can find.
    pub fn bugs(self) -> Vec<Bug> {
        let mut bugs = Vec::new();
        // Adds the variants of an enum, with the function that runs a seed with one of them.
        macro_rules! add {
            ($all:expr, $run:expr) => {
                bugs.extend($all.iter().map(|&bug| Bug {
                    name: bug.name(),
                    is_available: bug.is_available(),
                    run: Arc::new(move |seed, trace| $run(seed, bug.into(), trace)),
                }))
            };
        }
        match self {
            What::Store(scenario) => {
                let mut all = storage::Planted::ALL.to_vec();
                all.retain(|bug| bug.found_by().contains(&scenario));
                let run = move |seed, bug, trace| scenario.run(seed, bug, trace);
                add!(all, run);
                if scenario == Scenario::Flips {
                    add!(scrub::Planted::ALL, scrub::run);
                }
            }
            What::Journal => add!(journal::Planted::ALL, journal::run),
            // `everything` has plans of its own for the bugs of a cluster.
            What::Cluster => {}
            // This scenario's bugs are planted in the application; see `testkit/tests/it/sim.rs`.
            What::App => {}
            What::Backup => add!(presets::PlantedInBackup::ALL, presets::backup),
            What::Sites => add!(presets::PlantedInSites::ALL, presets::sites),
            What::Everything => {
                add!(everything::Planted::ALL, everything::run);
                add!(everything::PlantedInCluster::ALL, everything::run_with);
            }
        }
        bugs
    }
}

/// A bug that can be planted in a scenario.
#[derive(Clone)]
pub struct Bug {
    /// The command-line name. Bugs of different scenarios may share a name.
    pub name: &'static str,
    /// Whether this build can plant the bug.
    pub is_available: bool,
    /// Runs a seed with the bug planted, and prints a trace if the second argument is set.
    run: Arc<dyn Fn(u64, bool) -> Report + Send + Sync>,
}
