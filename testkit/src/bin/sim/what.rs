//! The scenarios, and the bugs that can be planted in them.

use duractor_testkit::{
    backup, bootstrap, cluster,
    consistency::{self, Report, Scenario, flips::scrub},
    nodes, projections, sim, sites,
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
}

/// A bug that can be planted in a scenario.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bug {
    Store(consistency::Planted),
    Scrub(scrub::Planted),
    Journal(cluster::Planted),
    JournalDefect(cluster::Defect),
    Cluster(nodes::Planted),
    ClusterDefect(nodes::Defect),
    Bootstrap(bootstrap::Defect),
    Backup(backup::Defect),
    Sites(sites::Defect),
    Projections(projections::Defect),
}

impl What {
    pub(crate) fn all() -> impl Iterator<Item = What> {
        Scenario::ALL.into_iter().map(What::Store).chain([
            What::Journal,
            What::Cluster,
            What::App,
            What::Bootstrap,
            What::Backup,
            What::Projections,
            What::Sites,
        ])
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
        }
    }

    /// Runs one seed. A bug that belongs to another scenario is ignored.
    pub(crate) fn run(self, seed: u64, bug: Option<Bug>, trace: bool) -> Report {
        match (self, bug) {
            (What::Store(scenario), Some(Bug::Store(bug))) => scenario.run(seed, Some(bug), trace),
            (What::Store(Scenario::Flips), Some(Bug::Scrub(bug))) => {
                scrub::run(seed, Some(bug), trace)
            }
            (What::Store(scenario), _) => scenario.run(seed, None, trace),
            (What::Journal, Some(Bug::Journal(bug))) => cluster::run(seed, Some(bug), trace),
            (What::Journal, Some(Bug::JournalDefect(bug))) => {
                cluster::run_with_defect(seed, bug, trace)
            }
            (What::Journal, _) => cluster::run(seed, None, trace),
            (What::Cluster, Some(Bug::Cluster(bug))) => nodes::run(seed, Some(bug), trace),
            (What::Cluster, Some(Bug::ClusterDefect(bug))) => {
                nodes::run_with_defect(seed, bug, trace)
            }
            (What::Cluster, _) => nodes::run(seed, None, trace),
            (What::App, _) => sim::app::run(seed, trace),
            (What::Bootstrap, Some(Bug::Bootstrap(bug))) => bootstrap::run(seed, Some(bug), trace),
            (What::Bootstrap, _) => bootstrap::run(seed, None, trace),
            (What::Backup, Some(Bug::Backup(bug))) => backup::run(seed, Some(bug), trace),
            (What::Sites, Some(Bug::Sites(bug))) => sites::run(seed, Some(bug), trace),
            (What::Backup, _) => backup::run(seed, None, trace),
            (What::Sites, _) => sites::run(seed, None, trace),
            (What::Projections, Some(Bug::Projections(bug))) => {
                projections::run(seed, Some(bug), trace)
            }
            (What::Projections, _) => projections::run(seed, None, trace),
        }
    }

    /// Returns the bugs that this scenario can find.
    pub(crate) fn bugs(self) -> Vec<Bug> {
        match self {
            What::Store(scenario) => {
                let finds = |bug: &consistency::Planted| bug.found_by().contains(&scenario);
                let bugs = consistency::Planted::ALL.into_iter().filter(finds).map(Bug::Store);
                let in_scrub = scrub::Planted::ALL.iter().filter(|_| scenario == Scenario::Flips);
                bugs.chain(in_scrub.copied().map(Bug::Scrub)).collect()
            }
            What::Journal => {
                let defects = cluster::Defect::ALL.iter().copied().map(Bug::JournalDefect);
                cluster::Planted::ALL.into_iter().map(Bug::Journal).chain(defects).collect()
            }
            What::Cluster => {
                let defects = nodes::Defect::ALL.iter().copied().map(Bug::ClusterDefect);
                nodes::Planted::ALL.into_iter().map(Bug::Cluster).chain(defects).collect()
            }
            // This scenario's bugs are planted in the application; see `testkit/tests/it/sim`.
            What::App => Vec::new(),
            What::Bootstrap => bootstrap::Defect::ALL.iter().copied().map(Bug::Bootstrap).collect(),
            What::Backup => backup::Defect::ALL.iter().copied().map(Bug::Backup).collect(),
            What::Sites => sites::Defect::ALL.iter().copied().map(Bug::Sites).collect(),
            What::Projections => {
                projections::Defect::ALL.iter().copied().map(Bug::Projections).collect()
            }
        }
    }
}

impl Bug {
    /// Returns the command-line name. Bugs of different scenarios may share a name.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Bug::Store(bug) => bug.name(),
            Bug::Scrub(bug) => bug.name(),
            Bug::Journal(bug) => bug.name(),
            Bug::JournalDefect(bug) => bug.name(),
            Bug::Cluster(bug) => bug.name(),
            Bug::ClusterDefect(bug) => bug.name(),
            Bug::Bootstrap(bug) => bug.name(),
            Bug::Backup(bug) => bug.name(),
            Bug::Sites(bug) => bug.name(),
            Bug::Projections(bug) => bug.name(),
        }
    }

    pub(crate) fn available(self) -> bool {
        match self {
            Bug::Store(bug) => bug.available(),
            Bug::Scrub(_) => cfg!(feature = "planted"),
            Bug::Journal(bug) => bug.available(),
            Bug::Cluster(bug) => bug.available(),
            Bug::JournalDefect(_)
            | Bug::ClusterDefect(_)
            | Bug::Bootstrap(_)
            | Bug::Backup(_)
            | Bug::Sites(_)
            | Bug::Projections(_) => {
                cfg!(feature = "planted")
            }
        }
    }
}
