//! Rare cases of locks in a cluster. Seeds drift, so each test searches for a run that passes
//! the mark of its case.

use duractor_lab::{scenarios::Report, what::What};

/// Returns the report of the first seed that passes a mark.
fn reach(mark: &str, run: impl Fn(u64) -> Report) -> Report {
    let passes = |report: &Report| report.counts.get(mark) > Some(&0);
    (0..300).map(run).find(passes).unwrap_or_else(|| panic!("no seed passes {mark}"))
}

mod slow {
    use super::*;

    /// A lease that is renewed at the instant of a change of ownership must not be retried forever.
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn session_with_unknown_lease_waits_before_retrying() {
        // The planted bug makes the coincidence likely. A failing run hangs at the mark.
        let bug = What::Everything.bugs().into_iter().find(|it| it.name == "hosted-early");
        reach("renewal_awaited_the_clock", |seed| What::Everything.run(seed, bug.as_ref(), false));
    }

    /// A request that is lost while a link reconnects must not leave a session waiting for a free
    /// lock.
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn lost_lock_request_is_retried() {
        let report = reach("acquire_repeated", |seed| What::Cluster.run(seed, None, false));
        assert_eq!(report.violation, None);
    }
}
