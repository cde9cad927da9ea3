//! A short, deterministic run of every consistency scenario, and a check that every planted bug is
//! detected. The `sim` binary runs any number of seeds.

use duractor_testkit::consistency::{Planted, Report, Scenario, flips::scrub};

use crate::pages::seed_budget;

fn assert_consistent(scenario: Scenario, seeds: std::ops::Range<u64>) {
    let mut sum = Report::default();
    for seed in seeds {
        let report = scenario.run(seed, None, false);
        if let Some(violation) = report.violation {
            let name = scenario.name();
            panic!("{violation}\nsim --scenario {name} --seed {seed} --seeds 1 --trace");
        }
        sum.add(&report);
    }
    println!("{scenario:?}: {sum:?}");
    assert!(sum.checked > 1_000 && sum.lives > 0, "{sum:?}");
}

#[test]
fn log_is_consistent() {
    assert_consistent(Scenario::Log, 0..150);
}

/// These outcomes were once reported as bugs in the log, but are valid: a process without power
/// that never starts; writes abandoned at shutdown while waiting for disk space; a process that
/// waits for space at startup; and a write with an unknown outcome because an earlier entry could
/// not be applied.
#[test]
fn full_or_dead_disk_is_not_a_violation() {
    for seed in [341, 493, 495, 7_000_462, 7_000_080, 7_004_470, 7_003_753] {
        let report = Scenario::Log.run(seed, None, false);
        assert_eq!(report.violation, None, "seed {seed}");
    }
}

#[test]
fn snapshots_are_consistent() {
    assert_consistent(Scenario::Snapshot, 0..300);
}

#[test]
fn corruption_is_detected() {
    assert_consistent(Scenario::Flips, 0..300);
}

#[test]
fn runs_of_a_seed_are_equal() {
    for scenario in Scenario::ALL {
        for seed in 0..15 {
            let (first, second) =
                (scenario.run(seed, None, false), scenario.run(seed, None, false));
            assert_eq!(first, second, "{scenario:?} {seed}");
        }
        let (one, other) = (scenario.run(1, None, false), scenario.run(2, None, false));
        assert_ne!(one.trace, other.trace, "{scenario:?}");
    }
}

/// Cause: a replica that needed a corrupted part of the log failed, and opening the log reported
/// only that failure. Consequence: the corrupted file was not identified. Fix: a log that fails to
/// open this way is scanned for corruption.
#[test]
fn open_failure_reports_corruption() {
    assert_eq!(Scenario::Flips.run(80_003_135, None, false).violation, None);
}

/// Returns the maximum number of seeds for a bug, regardless of the catalogue.
fn max_seeds(bug: Planted) -> u64 {
    match bug {
        Planted::LeftoverTail => 1_500,
        Planted::NoRewrite | Planted::UnboundFrames | Planted::CutAtDamage => 400,
        _ => 100,
    }
}

/// Each bug must also be found about as quickly as the catalogue states.
#[test]
fn every_planted_bug_is_found() {
    for bug in Planted::ALL {
        for scenario in bug.found_by() {
            let found = (0..seed_budget(bug.name(), scenario.name()).min(max_seeds(bug)))
                .find_map(|seed| Some((seed, scenario.run(seed, Some(bug), false).violation?)));
            println!("{} by {}: {found:?}", bug.name(), scenario.name());
            assert!(found.is_some(), "{bug:?} was not found by {scenario:?}");
        }
    }
}

#[test]
fn every_bug_in_the_scrub_is_found() {
    for bug in scrub::Planted::ALL {
        let mut seeds = 0..seed_budget(bug.name(), "flips");
        let found = seeds.find_map(|seed| scrub::run(seed, Some(*bug), false).violation);
        assert!(found.is_some(), "{bug:?} was not found");
    }
}
