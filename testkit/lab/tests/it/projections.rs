//! Seeds of the `projections` scenario that once failed.

use duractor_lab::scenarios::projections;

mod slow {
    use super::*;

    // After a split, a query cursor (47) or a token (669) reached a node before the split did,
    // parked events were not redelivered (191), and a second version marked unhandled events as
    // replays (518).
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn progress_carries_over_a_split() {
        for seed in [47, 191, 518, 669, 1951, 3764] {
            assert_eq!(projections::run(seed, None, false).violation, None, "seed {seed}");
        }
    }
}
