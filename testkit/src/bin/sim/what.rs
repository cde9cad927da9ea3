//! The scenarios, and the bugs that can be planted in them. The integration tests include this file
//! too.

use std::sync::Arc;

use duractor_testkit::{
    backup, bootstrap, cluster,
    consistency::{self, Report, Scenario, flips::scrub},
    everything, nodes, projections, sim, sites,
};

/// A scenario that is run over many seeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum What {
    /// The storage of one node.
    Store(Scenario),
    /// Journal groups on several nodes.
    Journal,
    /// A cluster of complete nodes.
    Cluster,
    /// An application on such a cluster, tested as users test theirs.
    App,
    /// Complete nodes that form a cluster.
    Bootstrap,
    /// Complete nodes that back up to a failing store, and restores from it.
    Backup,
    /// Complete nodes with projections and event queries.
    Projections,
    /// Several clusters that replicate to each other.
    Sites,
    /// A random choice of all features, faults and operators' mistakes.
    Everything,
}

impl What {
    pub(crate) fn all() -> impl Iterator<Item = What> {
        use What::*;
        let others = [Journal, Cluster, App, Bootstrap, Backup, Projections, Sites, Everything];
        Scenario::ALL.into_iter().map(Store).chain(others)
    }

    /// Returns the command-line name.
    pub(crate) fn name(self) -> &'static str {
        match self {
            What::Store(scenario) => scenario.name(),
            What::Journal => "journal",
            What::Cluster => "cluster",
            What::App => "app",
            What::Bootstrap => "bootstrap",
            What::Backup => "backup",
            What::Sites => "sites",
            What::Projections => "projections",
            What::Everything => "everything",
        }
    }

    /// Runs one seed, with one of this scenario's [`bugs`](Self::bugs) or with none.
    pub(crate) fn run(self, seed: u64, bug: Option<&Bug>, trace: bool) -> Report {
        if let Some(bug) = bug {
            return (bug.run)(seed, trace);
        }
        match self {
            What::Store(scenario) => scenario.run(seed, None, trace),
            What::Journal => cluster::run(seed, None, trace),
            What::Cluster => nodes::run(seed, None, trace),
            What::App => sim::app::run(seed, trace),
            What::Bootstrap => bootstrap::run(seed, None, trace),
            What::Backup => backup::run(seed, None, trace),
            What::Sites => sites::run(seed, None, trace),
            What::Projections => projections::run(seed, None, trace),
            What::Everything => everything::run(seed, None, trace),
        }
    }

    /// Returns the bugs that this scenario can find.
    pub(crate) fn bugs(self) -> Vec<Bug> {
        let mut bugs = Vec::new();
        // Adds the variants of an enum, with the function that runs a seed with one of them.
        macro_rules! add {
            ($all:expr, $run:expr $(, $available:ident)?) => {
                bugs.extend($all.iter().map(|&bug| Bug {
                    name: bug.name(),
                    is_available: cfg!(feature = "planted") $(|| bug.$available())?,
                    run: Arc::new(move |seed, trace| $run(seed, bug.into(), trace)),
                }))
            };
        }
        match self {
            What::Store(scenario) => {
                let mut all = consistency::Planted::ALL.to_vec();
                all.retain(|bug| bug.found_by().contains(&scenario));
                let run = move |seed, bug, trace| scenario.run(seed, bug, trace);
                add!(all, run, available);
                if scenario == Scenario::Flips {
                    add!(scrub::Planted::ALL, scrub::run);
                }
            }
            What::Journal => {
                add!(cluster::Planted::ALL, cluster::run, available);
                add!(cluster::Defect::ALL, cluster::run_with_defect);
            }
            What::Cluster => {
                add!(nodes::Planted::ALL, nodes::run, available);
                add!(nodes::Defect::ALL, nodes::run_with_defect);
            }
            // This scenario's bugs are planted in the application; see `testkit/tests/it/sim`.
            What::App => {}
            What::Bootstrap => add!(bootstrap::Defect::ALL, bootstrap::run),
            What::Backup => add!(backup::Defect::ALL, backup::run),
            What::Sites => add!(sites::Defect::ALL, sites::run),
            What::Projections => add!(projections::Defect::ALL, projections::run),
            What::Everything => add!(everything::Defect::ALL, everything::run),
        }
        bugs
    }
}

/// A bug that can be planted in a scenario.
#[derive(Clone)]
pub(crate) struct Bug {
    /// The command-line name. Bugs of different scenarios may share a name.
    pub(crate) name: &'static str,
    /// Whether this build can plant the bug.
    pub(crate) is_available: bool,
    /// Runs a seed with the bug planted, and prints a trace if the second argument is set.
    run: Arc<dyn Fn(u64, bool) -> Report + Send + Sync>,
}
