//! Rare cases of the `cluster` scenario. Seeds drift, so each test searches for a run that passes
//! the mark of its case.

use std::collections::BTreeMap;

use duractor::testing::replace_marks;
use duractor_lab::scenarios::{
    Report,
    cluster::{self, Planted},
};

/// Returns the report of the first seed that passes a mark.
fn reach(mark: &str, planted: Option<Planted>) -> Report {
    let passes = |seed| {
        replace_marks(Some(BTreeMap::new()));
        let report = cluster::run(seed, planted, false);
        let is_reached = replace_marks(None).unwrap().get(mark) > Some(&0);
        is_reached.then_some(report).inspect(|_| println!("seed {seed} passes {mark}"))
    };
    (0..300).find_map(passes).unwrap_or_else(|| panic!("no seed passes {mark}"))
}

mod slow {
    use super::*;

    /// A lease that is renewed at the instant of a change of ownership must not be retried forever.
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn session_with_unknown_lease_waits_before_retrying() {
        // The planted bug makes the coincidence likely. A failing run hangs at the mark.
        reach("renewal_awaited_the_clock", Some(Planted::HostedEarly));
    }

    /// A request that is lost while a link reconnects must not leave a session waiting for a free
    /// lock.
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn lost_lock_request_is_retried() {
        assert_eq!(reach("acquire_repeated", None).violation, None);
    }
}
