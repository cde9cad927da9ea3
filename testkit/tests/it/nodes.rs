//! A short run of clusters of whole simulated nodes, the same at every run; and planted bugs are found.
//! The binary `sim` runs as many seeds as one likes.

use duractor_testkit::{
    consistency::Report,
    nodes::{self, Planted},
};

use crate::pages::patience;

#[test]
fn the_invariants_hold() {
    let mut sum = Report::default();
    for seed in 0..200 {
        // A log only rots while all is whole, in one seed of twenty: that is waited for.
        if seed >= 24 && sum.counts.contains_key("logs_rotted") {
            break;
        }
        let report = nodes::run(seed, None, false);
        if let Some(violation) = &report.violation {
            panic!("{violation}\nsim --scenario cluster --seed {seed} --seeds 1 --trace");
        }
        sum.add(&report);
    }
    println!("{sum:?}");
    let outside = sum.counts.get("asks_from_outside").copied().unwrap_or(0);
    assert!(outside > 100, "a client from outside asks: {sum:?}");
    assert!(sum.acked > 2_000 && sum.checked > 2_000, "{sum:?}");
    let usual = ["crash", "kill", "cut", "freeze", "transfer", "disk_replaced", "leave", "restart"];
    let hard = ["crash_at_ack", "crash_loop", "two_votes", "fail_sync", "disk_damaged"];
    for kind in usual.into_iter().chain(hard).chain(["frames_lost", "frames_doubled"]) {
        assert!(sum.faults.contains_key(kind), "{kind} never struck: {sum:?}");
    }
    assert!(sum.counts.contains_key("logs_rotted"), "{sum:?}");
    assert!(
        ["drop_pages", "mark_clean"].iter().any(|kind| sum.faults.contains_key(kind)),
        "{sum:?}"
    );
}

#[test]
fn runs_of_a_seed_are_equal() {
    for seed in 100..104 {
        let (first, second) = (nodes::run(seed, None, false), nodes::run(seed, None, false));
        assert_eq!(first, second, "seed {seed}");
    }
}

/// And about as soon as the catalogue says.
#[test]
fn every_planted_bug_is_found() {
    let mut missed = Vec::new();
    for bug in Planted::ALL {
        let found = (0..patience(bug.name(), "cluster").min(700)).find_map(|seed| {
            let violation = nodes::run(seed, Some(bug), false).violation?;
            Some((seed, violation))
        });
        println!("{}: {found:?}", bug.name());
        if found.is_none() {
            missed.push(bug);
        }
    }
    assert!(missed.is_empty(), "not found: {missed:?}");
}

/// Cause: a question to a lock waited in its queue for up to 60 s, and one that was sent while a link broke
/// and came up again was lost without a word to its caller. Consequence: a session that waited for a lock
/// waited on for a minute when it was free. Fix: it asks again every 5 s, which keeps its place.
#[test]
fn a_lost_question_to_a_lock_is_asked_again() {
    let report = nodes::run(711_236, None, false);
    assert_eq!(report.violation, None);
}

/// Cause: the journal refused what a node's entities asked, as the shard's leadership was on its way to another
/// node, and the node itself had not heard of that yet. An entity that was refused so started again at once.
/// Consequence: it recovered and was refused again and again, as fast as it could; here, where no time passes
/// meanwhile, for ever. Fix: the next incarnation waits until the node hears of it, or 50 ms.
#[test]
fn an_entity_that_the_journal_refuses_waits_for_news() {
    for seed in [12, 42, 53] {
        // That something is found or not says nothing: it ends.
        let _ = nodes::run(seed, Some(Planted::HandOverUnstopped), false);
    }
}

/// Cause: a clock was 25 minutes ahead, and by it an occurrence was run that failed, and was given up as the next one was
/// due; then the clock was set back. Consequence: the check waited for an end of the one or the next, which was 25 minutes
/// away. Fix: where a clock was ahead, an occurrence that failed may be the last.
#[test]
fn an_occurrence_that_failed_by_a_clock_ahead_is_given_up() {
    assert_eq!(nodes::run(5_000_423, None, false).violation, None);
}

/// Cause: the check at the end had one party of a barrier give up, so that another hears of it. That party passed
/// with two that had come before and had died. Consequence: nobody gave up, the other waited in vain, and no time was
/// left to see all pass together; and those who came again just when one gave up passed with that one, and left another
/// behind, each time. Fix: only where the party did not pass must the other hear, what follows has its own time, and
/// a party is told that it gave up when the barrier has heard of it.
#[test]
fn who_is_to_give_up_at_a_barrier_may_pass() {
    assert_eq!(nodes::run(2_000_158, None, false).violation, None);
}

/// Cause: a cluster whose links lose one message in thirteen took 14 s to come up, and its singletons, which fail at
/// random until the load ends, waited for ever longer until they were started again. The check had one time for all of
/// them, one after the other. Consequence: one that had run while another was waited for was called dead when its turn
/// came. Fix: each has its own time.
#[test]
fn each_singleton_has_its_own_time_to_run_again() {
    assert_eq!(nodes::run(900_057, None, false).violation, None);
}

/// Cause: a leader of shard 0 was without a quorum for a while, with a node's draining in its log. When it had one again,
/// operators were answered before that was committed, by the state as it was without. Consequence: a node was resumed,
/// as the operator was told, and stayed drained. Fix: after an event whose outcome is not known, nothing is decided until
/// it has one.
#[test]
fn a_node_that_was_resumed_is_not_drained_later() {
    assert_eq!(nodes::run(16_156, None, false).violation, None);
}

/// Cause: a lease was renewed, and its shard had another tenure, at one instant of virtual time. The lock said that it knows
/// no lease; the session took the renewal for new enough, and asked again at once. Consequence: it did so for ever, as no time
/// passed. Fix: where none has, it waits a moment, and then renews.
#[test]
fn a_session_whose_new_lease_is_not_known_lets_time_pass() {
    // That something is found or not says nothing: it ends.
    let _ = nodes::run(29, Some(Planted::HostedEarly), false);
}
