//! A short simulation of backups and restores, and a check that planted bugs are detected. The `sim`
//! binary runs any number of seeds.

use duractor_testkit::{
    backup::{self, Defect},
    consistency::Report,
};

use crate::pages::seed_budget;

#[test]
fn restored_points_are_consistent() {
    let mut sum = Report::default();
    for seed in 0..6 {
        let report = backup::run(seed, None, false);
        if let Some(violation) = &report.violation {
            panic!("{violation}\nsim --replay backup:{seed}");
        }
        sum.add(&report);
    }
    for kind in ["crash", "partition", "store_outage", "store_write_late"] {
        assert!(sum.faults.contains_key(kind), "{kind} was never injected: {sum:?}");
    }
    for what in ["archiver_failovers", "restores_to_a_time", "restores_without_healing"] {
        assert!(sum.counts.contains_key(what), "there were no {what}: {sum:?}");
    }
}

#[test]
fn every_planted_bug_is_found() {
    for bug in Defect::ALL {
        let mut seeds = 0..seed_budget(bug.name(), "backup");
        let found = seeds.find_map(|seed| backup::run(seed, Some(*bug), false).violation);
        assert!(found.is_some(), "{} was not found", bug.name());
    }
}
