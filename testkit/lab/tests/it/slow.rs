//! Long runs of the scenarios, which also check that the seeds reach the important faults.

use duractor_lab::{
    scenarios::{Report, everything::Pair, storage::Scenario},
    what::What,
};

use crate::seeds::run_clean;

#[track_caller]
fn assert_injected(sum: &Report, kinds: &[&str]) {
    for kind in kinds {
        assert!(sum.faults.contains_key(kind), "{kind} was never injected: {sum:?}");
    }
}

#[track_caller]
fn assert_counted(sum: &Report, counters: &[&str]) {
    for counter in counters {
        assert!(sum.counts.contains_key(counter), "there were no {counter}: {sum:?}");
    }
}

#[test]
#[ignore = "slow; .ci/full runs it"]
fn storage_is_consistent() {
    for (scenario, seeds) in
        [(Scenario::Log, 150), (Scenario::Snapshot, 300), (Scenario::Flips, 300)]
    {
        let sum = run_clean(What::Store(scenario), 0..seeds);
        assert!(sum.checked > 1_000 && sum.lives > 0, "{scenario:?}: {sum:?}");
    }
}

#[test]
#[ignore = "slow; .ci/full runs it"]
fn journal_invariants_hold() {
    let sum = run_clean(What::Journal, 0..100);
    assert!(sum.acked > 3_000 && sum.checked > 10_000, "{sum:?}");
    assert_injected(&sum, &["crash", "kill", "cut", "freeze", "disk_replaced", "frames_lost"]);
    assert_injected(&sum, &["tails_torn", "tail_damaged"]);
}

#[test]
#[ignore = "slow; .ci/full runs it"]
fn cluster_invariants_hold() {
    const FAULTS: &str = "crash crash_many crash_at_ack crash_loop two_votes leader_alone cut \
        freeze hand_over restart disk_replaced leave drain log_damaged drop_pages frames_lost \
        frames_doubled while_forming crash_in_operation sink_outage sink_error";
    const COUNTS: &str = "writes_from_outside ring_commands_rejected deadlocks barriers_passed \
        occurrences drains_rehearsed formed_under_faults clusters_formed writes_awaited \
        poison_rejected events_redelivered takeovers queries_resumed holders_frozen";
    let mut sum = run_clean(What::Cluster, 0..24);
    let missing = |sum: &Report| {
        let faults = FAULTS.split(' ').filter(|it| sum.faults.get(it) <= Some(&0));
        Vec::from_iter(faults.chain(COUNTS.split(' ').filter(|it| sum.counts.get(it) <= Some(&0))))
    };
    // Some of these need several rare choices at once.
    for seed in 24..200 {
        if missing(&sum).is_empty() {
            break;
        }
        sum.add(&run_clean(What::Cluster, seed..seed + 1));
    }
    assert_eq!(missing(&sum), [""; 0], "{sum:?}");
    assert!(sum.acked > 2_000 && sum.checked > 2_000, "{sum:?}");
}

#[test]
#[ignore = "slow; .ci/full runs it"]
fn app_scenario_passes() {
    let mut rejected = 0;
    for seed in 0..10 {
        let report = What::App.run(seed, None, false);
        assert_eq!(report.violation, None, "seed {seed}");
        assert!(report.checked > 50, "seed {seed}: {report:?}");
        rejected += report.counts["a purse had not enough"];
    }
    assert!(rejected > 0, "the report includes the test's marks");
}

#[test]
#[ignore = "slow; .ci/full runs it"]
fn restored_points_are_consistent() {
    let sum = run_clean(What::Backup, 0..20);
    assert_injected(&sum, &["crash", "partition", "store_outage", "store_write_late"]);
    assert_counted(&sum, &["archiver_failovers", "restores_to_a_time", "copies_without_healing"]);
}

#[test]
#[ignore = "slow; .ci/full runs it"]
fn switchovers_and_promotions_keep_the_data_consistent() {
    let sum = run_clean(What::Sites, 0..20);
    assert_counted(&sum, &["migrations", "promotions", "sites_rebuilt", "concurrent_events"]);
}

#[test]
#[ignore = "slow; .ci/full runs it"]
fn every_supported_pair_of_features_acts_together() {
    let mut sum = Report::default();
    let untested = |sum: &Report| {
        let supported = Pair::all().iter().filter(|pair| !pair.is_refused());
        supported.map(Pair::counter).filter(|it| !sum.counts.contains_key(it)).collect::<Vec<_>>()
    };
    for seed in 0..300 {
        if untested(&sum).is_empty() {
            return;
        }
        sum.add(&run_clean(What::Everything, seed..seed + 1));
    }
    assert_eq!(untested(&sum), [""; 0]);
}
