//! Deliberate bugs that simulations must detect. A planted bug applies only to the thread that sets
//! it.

duractor_journal::planted_bugs! {
    /// A bug that can be planted.
    #[non_exhaustive]
    enum Bug, set by plant {
        /// Each shard is cut at its own moment, without holding the others.
        IndependentCuts,
        /// Full backups omit the snapshots that cover deleted events.
        MissingSnapshot,
        /// Retention also removes the changes that were archived while the oldest full backup ran.
        EagerRetention,
        /// A standby applies the changes of a cut before it has received all of them.
        PartialCuts,
        /// A switchover does not wait for the writes that precede the pause.
        HastySwitchover,
        /// A primary ignores the promotion of another site.
        NoFencing,
        /// A cluster continues a location if it knows the session that wrote there.
        UnprovenHistory,
        /// The archiver never reads the location back.
        UnreadHealth,
        /// A primary serves after its start before it has asked the other sites.
        ServesUnasked,
        /// An erasure completes without the other sites.
        ErasureIgnoresSites,
        /// A source does not check that it continues what its reader has received.
        FollowsRollback,
        /// The scrub counts an object as repaired without writing its missing fragments.
        RepairUnwritten,
        /// Events leave the disk although their objects were not read back.
        TierUnverified,
        /// Two mirrors can be used only together.
        MirrorsNeedBoth,
        /// A copy of a stopped node continues its original's backups.
        CopyContinuesBackups,
        /// A node shuts down without archiving its last writes.
        StopSkipsArchive,
    }
}
