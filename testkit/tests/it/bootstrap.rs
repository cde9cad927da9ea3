//! A short simulation of nodes that form a cluster, and a check that planted bugs are detected. The
//! `sim` binary runs any number of seeds.

use duractor_testkit::{
    bootstrap::{self, Defect},
    consistency::Report,
};

use crate::pages::seed_budget;

#[test]
fn at_most_one_cluster_is_formed() {
    let mut sum = Report::default();
    for seed in 0..16 {
        let report = bootstrap::run(seed, None, false);
        if let Some(violation) = &report.violation {
            panic!("{violation}\nsim --replay bootstrap:{seed}");
        }
        sum.add(&report);
    }
    for kind in ["partition", "crash", "crash_in_operation", "disk_replaced", "frames_lost"] {
        assert!(sum.faults.contains_key(kind), "{kind} was never injected: {sum:?}");
    }
    assert!(sum.counts["ready"] >= 8 && sum.counts["formed_under_faults"] >= 4, "{sum:?}");
}

#[test]
fn runs_of_a_seed_are_equal() {
    assert_eq!(bootstrap::run(100, None, false), bootstrap::run(100, None, false));
}

#[test]
fn every_planted_bug_is_found() {
    for bug in Defect::ALL {
        let mut seeds = 0..seed_budget(bug.name(), "bootstrap");
        let found = seeds.find_map(|seed| bootstrap::run(seed, Some(*bug), false).violation);
        assert!(found.is_some(), "{} was not found", bug.name());
    }
}
