//! Faults that the `cluster` scenario once found. Seeds drift, so each test requires the mark in its
//! fix, and searches for a run that passes it.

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

    /// Cause: a lease was renewed and its shard's ownership epoch changed at the same virtual
    /// instant. The lock reported an unknown lease, but the session considered its renewal recent
    /// enough and retried immediately. Consequence: it retried forever, because no time passed.
    /// Fix: if no time has passed, the session waits briefly and then renews.
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn session_with_unknown_lease_waits_before_retrying() {
        // The planted bug makes the coincidence likely. Without the fix, the run hangs at the mark.
        reach("renewal_awaited_the_clock", Some(Planted::HostedEarly));
    }

    /// Cause: an acquire request waited in the lock's queue for up to 60 s, and one sent while a
    /// link reconnected was lost silently. Consequence: a session kept waiting for a minute
    /// although the lock was free. Fix: the session repeats the request every 5 s, keeping its
    /// place in the queue.
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn lost_lock_request_is_retried() {
        assert_eq!(reach("acquire_repeated", None).violation, None);
    }
}
