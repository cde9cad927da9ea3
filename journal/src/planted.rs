//! Deliberate bugs in the log, used to check that tests detect them. A bug affects only the thread
//! that plants it.

crate::planted_bugs! {
    /// A deliberate bug.
    enum Planted, set by plant {
        /// Data that fails verification is truncated as a torn tail, regardless of what follows it.
        CutAtDamage,
        /// Checksums cover neither the file nor the offset within it.
        UnboundFrames,
        /// The remains of a torn tail are kept, and any data that verifies is treated as part of the
        /// log.
        LeftoverTail,
        /// A writer's epoch is not checked when its batch is applied.
        EpochUnchecked,
        /// The expected sequence number is not checked when a batch is applied.
        SeqUnchecked,
        /// An atomic append writes its valid batches even if others fail.
        TogetherApart,
        /// A duplicate request is treated as a new write.
        DedupForgotten,
        /// Writes are acknowledged without an fsync.
        AckBeforeFsync,
        /// A vote is granted before it is durable.
        VoteNotSynced,
        /// A restarted replica votes immediately, ignoring the lease it granted a leader before the
        /// restart.
        PromiseForgotten,
        /// Leader reads check neither the lease nor a quorum.
        StaleLeaderRead,
        /// A restarted leader resumes leadership in its old term.
        LeaderRestore,
        /// The sender ends a checkpoint after its first chunk.
        HalfCheckpoint,
        /// Entries released for purging are treated as deleted when their segment is sealed.
        PurgeRetained,
        /// A discarded tail of the log is assumed never to have been acknowledged.
        TailForgotten,
        /// An early election does not wait until the old leader has stopped serving reads.
        ElectionAtOnce,
        /// The winner of an early election reports no overlap with the old leader.
        OverlapIgnored,
        /// A sleeping leader does not wake when its lease runs out.
        LeaderOversleeps,
        /// A sweep of tiered history removes objects that a copy of the directory has claimed.
        ClaimsIgnored,
        /// A copy of a directory takes its original's claims on tiered objects for its own.
        CopyOwnsObjects,
        /// A purge succeeds although the tier has the objects of logs that no member owns.
        UnownedIgnored,
    }

    /// A deliberate bug in the scrub.
    #[non_exhaustive]
    enum Scrub, set by plant_in_scrub {
        /// The index of a sealed file is not verified.
        SkipsIndex,
        /// A digest reflects deletions that were applied after its cut.
        IgnoresCut,
    }
}
