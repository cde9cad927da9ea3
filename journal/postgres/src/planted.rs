//! Deliberate bugs that simulations must detect. A planted bug applies only to the thread that sets
//! it.

duractor_journal::planted_bugs! {
    /// A bug that can be planted.
    #[non_exhaustive]
    enum Bug, set by plant {
        /// A commit is acknowledged although its wait for the standby was cancelled.
        CancelledWaitAcknowledged,
        /// Reads return commits that the standby lacks.
        UnreplicatedRead,
        /// A restored database continues its lineage.
        RestoreUnnoticed,
        /// A new shard does not read the events that it has from its parent.
        InheritedEventsMissed,
    }
}
