//! A rare case of locks in a cluster.

mod slow {
    use duractor_lab::{scenarios::Report, what::What};

    /// A request that is lost while a link reconnects must not leave a session waiting for a free
    /// lock. Seeds drift, so this searches for a run in which that happens.
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn lost_lock_request_is_retried() {
        let repeats = |report: &Report| report.counts.get("acquire_repeated") > Some(&0);
        let report = (0..300).map(|seed| What::Cluster.run(seed, None, false)).find(repeats);
        assert_eq!(report.expect("a seed repeats a request").violation, None);
    }
}
