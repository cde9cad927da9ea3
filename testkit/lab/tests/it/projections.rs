//! Seeds of the `projections` scenario that reach rare cases.

use duractor_lab::scenarios::projections;

mod slow {
    use super::*;

    /// Cursors, tokens, parked events and replay marks stay correct across a split.
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn progress_carries_over_a_split() {
        for seed in [47, 191, 518, 669, 1951, 3764] {
            assert_eq!(projections::run(seed, None, false).violation, None, "seed {seed}");
        }
    }
}
