//! A short simulation of projections and event queries, and a check that planted bugs are detected.
//! The `sim` binary runs any number of seeds.

use duractor_testkit::{
    consistency::Report,
    projections::{self, Defect},
};

use crate::pages::seed_budget;

#[test]
fn read_models_equal_the_journal() {
    let mut sum = Report::default();
    for seed in 0..5 {
        let report = projections::run(seed, None, false);
        if let Some(violation) = &report.violation {
            panic!("{violation}\nsim --replay projections:{seed}");
        }
        sum.add(&report);
    }
    for kind in ["crash", "partition", "database_outage", "reply_lost", "poison_event"] {
        assert!(sum.faults.contains_key(kind), "{kind} was never injected: {sum:?}");
    }
    for what in ["writes_awaited", "events_redelivered", "takeovers", "queries_resumed_on_node"] {
        assert!(sum.counts.get(what) > Some(&0), "there were no {what}: {sum:?}");
    }
}

// After a split, a query cursor (47) or a token (669) reached a node before the split did, parked
// events were not redelivered (191), and a second version marked unhandled events as replays (518).
#[test]
fn progress_carries_over_a_split() {
    for seed in [47, 191, 518, 669, 1951, 3764] {
        assert_eq!(projections::run(seed, None, false).violation, None, "seed {seed}");
    }
}

// The workers waited on a `watch` channel, which wakes its receivers in a random order.
#[test]
fn seed_determines_the_run() {
    assert_eq!(projections::run(0, None, false), projections::run(0, None, false));
}

#[test]
fn every_planted_bug_is_found() {
    for bug in Defect::ALL {
        let mut seeds = 0..seed_budget(bug.name(), "projections");
        let found = seeds.find_map(|seed| projections::run(seed, Some(*bug), false).violation);
        assert!(found.is_some(), "{} was not found", bug.name());
    }
}
