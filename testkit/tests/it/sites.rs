//! A short simulation of sites, and a check that planted bugs are detected. The `sim` binary runs
//! any number of seeds.

use duractor_testkit::{
    consistency::Report,
    sites::{self, Defect},
};

use crate::pages::seed_budget;

#[test]
fn switchovers_and_promotions_keep_the_data_consistent() {
    let mut sum = Report::default();
    for seed in 0..6 {
        let report = sites::run(seed, None, false);
        assert!(report.violation.is_none(), "{:?}\nsim --replay sites:{seed}", report.violation);
        sum.add(&report);
    }
    for what in ["migrations", "promotions", "sites_rebuilt", "concurrent_events"] {
        assert!(sum.counts.contains_key(what), "there were no {what}: {sum:?}");
    }
}

#[test]
fn every_planted_bug_is_found() {
    for bug in Defect::ALL {
        let mut seeds = 0..seed_budget(bug.name(), "sites");
        let found = seeds.any(|seed| sites::run(seed, Some(*bug), false).violation.is_some());
        assert!(found, "{} was not found", bug.name());
    }
}
