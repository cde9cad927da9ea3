//! Checks that a scenario's run depends only on its seed.

use std::ops::Range;

use duractor_lab::{scenarios::storage::Scenario, what::What};

fn assert_repeatable(what: What, seeds: Range<u64>) {
    for seed in seeds {
        assert_eq!(what.run(seed, None, false), what.run(seed, None, false), "{what:?} {seed}");
    }
}

fn trace(what: What, seed: u64) -> u64 {
    what.run(seed, None, false).trace
}

#[test]
fn runs_of_a_seed_with_many_features_are_equal() {
    assert_repeatable(What::Everything, 0..1);
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn journal_runs_of_a_seed_are_equal() {
        assert_repeatable(What::Journal, 0..12);
        assert_ne!(trace(What::Journal, 1), trace(What::Journal, 2));
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn cluster_runs_of_a_seed_are_equal() {
        assert_repeatable(What::Cluster, 100..104);
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn storage_runs_of_a_seed_are_equal() {
        for what in Scenario::ALL.map(What::Store) {
            assert_repeatable(what, 0..15);
            assert_ne!(trace(what, 1), trace(what, 2), "{what:?}");
        }
    }

    /// The trace does not depend on the thread or on earlier runs on it.
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn trace_is_independent_of_thread() {
        let traces = |seeds: [u64; 3]| {
            let run = move || seeds.map(|seed| (seed, trace(What::Journal, seed)));
            let mut traces = std::thread::scope(|scope| scope.spawn(run).join().expect("no panic"));
            traces.sort_unstable();
            traces
        };
        assert_eq!(traces([5, 6, 7]), traces([7, 5, 6]));
    }
}
