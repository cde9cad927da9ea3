//! A short, deterministic simulation of journal groups on several nodes, and a check that planted
//! bugs are detected. The `sim` binary runs any number of seeds.

use duractor_testkit::{
    cluster::{self, Planted},
    consistency::Report,
};

use crate::pages::seed_budget;

/// Returns whether a violation concerns only liveness, not safety.
fn is_liveness(violation: &impl std::fmt::Display) -> bool {
    violation.to_string().starts_with("V:")
}

#[test]
fn invariants_hold() {
    let mut sum = Report::default();
    for seed in 0..100 {
        let report = cluster::run(seed, None, false);
        if let Some(violation) = &report.violation {
            panic!("{violation}\nsim --scenario journal --seed {seed} --seeds 1 --trace");
        }
        sum.add(&report);
    }
    println!("{sum:?}");
    assert!(sum.acked > 3_000 && sum.checked > 10_000, "{sum:?}");
    for kind in [
        "crash",
        "kill",
        "cut",
        "freeze",
        "disk_replaced",
        "frames_lost",
        "tails_torn",
        "tail_damaged",
    ] {
        assert!(sum.faults.contains_key(kind), "{kind} was never injected: {sum:?}");
    }
}

#[test]
fn runs_of_a_seed_are_equal() {
    for seed in 0..12 {
        let (first, second) = (cluster::run(seed, None, false), cluster::run(seed, None, false));
        assert_eq!(first, second, "seed {seed}");
    }
    let (one, other) = (cluster::run(1, None, false), cluster::run(2, None, false));
    assert_ne!(one.trace, other.trace);
}

/// The trace does not depend on the thread or on earlier runs on it.
#[test]
fn trace_is_independent_of_thread() {
    let traces = |seeds: [u64; 3]| {
        let run = move || seeds.map(|seed| (seed, cluster::run(seed, None, false).trace));
        let mut traces = std::thread::scope(|scope| scope.spawn(run).join().expect("no panic"));
        traces.sort_unstable();
        traces
    };
    assert_eq!(traces([5, 6, 7]), traces([7, 5, 6]));
}

/// Returns the maximum number of seeds for a bug, regardless of the catalogue.
fn max_seeds(bug: Planted) -> u64 {
    match bug {
        Planted::AckBeforeFsync | Planted::SkipEpochCheck | Planted::SkipSeqCheck => 40,
        _ => 600,
    }
}

#[test]
fn every_defect_is_found() {
    for &defect in cluster::Defect::ALL {
        let mut seeds = 0..seed_budget(defect.name(), "journal");
        let violation = |seed| cluster::run_with_defect(seed, defect, false).violation;
        let is_found = seeds.any(|seed| violation(seed).is_some_and(|found| !is_liveness(&found)));
        assert!(is_found, "{defect:?} was not found");
    }
}

/// Each bug must also be found about as quickly as the catalogue states.
#[test]
fn every_planted_bug_is_found() {
    for bug in Planted::ALL {
        // This bug only makes a group unavailable.
        let any = bug == Planted::HalfCheckpoint;
        let found = (0..seed_budget(bug.name(), "journal").min(max_seeds(bug))).find_map(|seed| {
            let violation = cluster::run(seed, Some(bug), false).violation;
            Some((seed, violation.filter(|found| any || !is_liveness(found))?))
        });
        println!("{}: {found:?}", bug.name());
        assert!(found.is_some(), "{bug:?} was not found");
    }
}
