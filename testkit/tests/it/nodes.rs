//! Seeds of the `cluster` scenario that once failed.

use duractor_testkit::nodes::{self, Planted};

mod slow {
    use super::*;

    /// Cause: the journal rejected an entity's requests during a leadership transfer that the node
    /// had not learned of yet, and the entity restarted immediately. Consequence: it recovered and
    /// was rejected in a tight loop, which never ended in virtual time. Fix: the next incarnation
    /// waits for the ownership change, or for 50 ms.
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn entity_rejected_by_journal_waits_for_ownership_change() {
        for seed in [12, 42, 53] {
            // Only termination matters, not whether a violation is found.
            let _ = nodes::run(seed, Some(Planted::HandOverUnstopped), false);
        }
    }

    /// Cause: the final check made one barrier party time out, so that another would be notified.
    /// That party instead passed with two earlier parties that had died.
    ///
    /// Consequence: no party timed out, the other waited in vain, and no time was left to see all
    /// pass together. Parties that arrived again just as one timed out also passed with it, leaving
    /// another behind each time.
    ///
    /// Fix: the other party must be notified only if the first did not pass, the next phase has its
    /// own time limit, and a party's timeout is reported only once the barrier has recorded it.
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn barrier_party_meant_to_time_out_may_pass() {
        assert_eq!(nodes::run(2_000_158, None, false).violation, None);
    }

    /// Cause: a cluster whose links lose one message in thirteen took 14 s to start. Its
    /// singletons, which fail at random until the load ends, had ever longer restart backoffs, but
    /// the check used one deadline for all of them in turn. Consequence: a singleton that ran while
    /// another was awaited was reported dead when its turn came. Fix: each has its own deadline.
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn each_singleton_has_its_own_restart_deadline() {
        assert_eq!(nodes::run(900_057, None, false).violation, None);
    }

    /// Cause: the leader of shard 0 lost its quorum with an uncommitted drain in its log. After
    /// regaining it, the leader responded to operators from the state without that drain.
    /// Consequence: a node was reported as resumed but stayed drained. Fix: after an event with an
    /// unknown outcome, no decision is made until the outcome is known.
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn resumed_node_is_not_drained_later() {
        assert_eq!(nodes::run(16_156, None, false).violation, None);
    }

    /// Cause: a lease was renewed and its shard's ownership epoch changed at the same virtual
    /// instant. The lock reported an unknown lease, but the session considered its renewal recent
    /// enough and retried immediately. Consequence: it retried forever, because no time passed.
    /// Fix: if no time has passed, the session waits briefly and then renews.
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn session_with_unknown_lease_waits_before_retrying() {
        // Only termination matters, not whether a violation is found.
        let _ = nodes::run(29, Some(Planted::HostedEarly), false);
    }

    /// Cause: a clock that was 25 minutes ahead ran an occurrence, which failed and was abandoned
    /// because the next one was due. The clock was then set back. Consequence: the check waited for
    /// that occurrence to finish, or for the next one 25 minutes later. Fix: if a clock was ahead,
    /// a failed occurrence may be the last.
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn occurrence_abandoned_under_fast_clock_may_be_last() {
        assert_eq!(nodes::run(5_000_423, None, false).violation, None);
    }

    /// Cause: an acquire request waited in the lock's queue for up to 60 s, and one sent while a
    /// link reconnected was lost silently. Consequence: a session kept waiting for a minute
    /// although the lock was free. Fix: the session repeats the request every 5 s, keeping its
    /// place in the queue.
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn lost_lock_request_is_retried() {
        let report = nodes::run(711_236, None, false);
        assert_eq!(report.violation, None);
    }
}
