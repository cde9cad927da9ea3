//! Deliberate bugs that simulations must detect. A planted bug applies only to the thread that sets
//! it.

duractor_journal::planted_bugs! {
    /// A bug that can be planted.
    enum Planted, set by plant {
        /// Fencing tokens are counted only in the owner's memory.
        TokenInMemory,
        /// Leases use the wall clock.
        LeaseByWallClock,
        /// A new owner treats holders whose leases it does not know as dead.
        LeaseNotRestarted,
        /// A lease is forgotten as soon as it is renewed, as when its shard's owner changes.
        RenewalForgotten,
        /// An acquisition is not released after its caller stops waiting.
        AcquireNotUndone,
        /// The transaction coordinator omits the last participant.
        CoordinatorForgets,
        /// A prepared participant forgets its transaction when it recovers.
        PreparedForgotten,
        /// A shard's new owner ignores the due times in the wakeup index.
        ReminderLost,
        /// A shard's new owner ignores the remembered entities in the wakeup index.
        RememberedForgotten,
        /// A receiver does not deduplicate deliveries.
        DeliveryRepeated,
        /// An entity is not added to the wakeup index.
        AgendaSkipped,
        /// Groups are changed based on outdated reports.
        StaleView,
        /// A shard's entities run from the election on, before the leader has claimed the shard and
        /// applied earlier entries.
        HostedEarly,
        /// A node keeps running a shard that it no longer leads.
        StopForgotten,
        /// Commands that wait for a shard's next owner are dropped.
        BufferDropped,
        /// The start of a scheduled occurrence is recorded only after it has finished.
        ScheduleUnrecorded,
        /// A worker keeps running after its shard is lost.
        WorkerGoesOn,
        /// A leader handler keeps running after leadership is lost.
        LeaderGoesOn,
        /// A call to the leader is retried regardless of its outcome.
        LeaderAskedAgain,
        /// A barrier party that retries is counted twice.
        PartyCountedTwice,
        /// Load balancing moves leaderships even while rebalancing is paused.
        PauseForgotten,
        /// The outbox limit also applies to work that was already accepted.
        OutboxBlocksWork,
        /// Any `cluster.bootstrap_expect` empty nodes that see each other form a cluster.
        FormsWithAnyNodes,
        /// Node 1 forms a cluster once a majority of the founders are empty.
        FormsWithMajority,
        /// A new cluster starts to serve before the other founders have joined it.
        FoundersNotAwaited,
        /// Events are deleted before the projections have read them.
        DeletionIgnoresProjections,
        /// Parked events are delivered again if a worker stops before it records their redelivery.
        RedeliveryRepeated,
        /// The later events of an entity overtake its parked event.
        LaterEventsNotParked,
        /// The worker of a shard that was split off starts from the first event.
        SplitRepeatsEvents,
        /// A split drops the wakeups of the entities that it moves.
        SplitLosesWakeups,
        /// A new version of a projection takes over before it has caught up.
        TakeoverTooEarly,
        /// Waiting for a token ignores a version that is about to take over.
        TokenIgnoresTakeover,
        /// A query's cursor moves to the end of a page after the page's first event.
        CursorSkipsPage,
        /// A standby does not copy the wakeup indexes.
        StandbyLosesWakeups,
        /// Of two concurrent writes to a multi-site state, each site keeps the one that arrives last.
        LastArrivalWins,
        /// Parked events count as replays once other entities' later events are handled.
        ParkedEventsReplayed,
        /// Events are deleted without a record that later readers can find.
        DeletionUnrecorded,
        /// A watcher that is behind skips the deleted events without an error.
        WatchSkipsDeleted,
        /// A read model's position is accepted whenever the log is long enough.
        SinkHistoryUnchecked,
        /// An erasure neither lists nor removes the read models of versions that no longer run.
        RetiredModelsIgnored,
        /// A replica on a full disk counts toward the failures that the cluster survives.
        FullDiskCounts,
        /// A node whose data directory is an old copy votes like any other.
        OldCopyAccepted,
        /// A standalone node starts although its snapshot store is missing or older than its log.
        LostSnapshotsAccepted,
        /// Each attempt of a call to an activity has another idempotency key.
        KeyPerAttempt,
        /// A replayed workflow sends a command that its history already has.
        StepRepeated,
        /// A command is sent to a singleton actor again although it may have been handled.
        ActorAskedAgain,
        /// A node continues alone although the witness does not name it as in sync.
        StaleTakesOver,
        /// A node that was alone starts from an old copy, although the witness has moved on.
        OldClaimAccepted,
        /// Each command sent with `tell` is retried alone.
        TellOvertakes,
        /// A command that panics restarts its entity after a delay that grows with each panic.
        PoisonDelaysOthers,
        /// The commands behind a passivation run in the incarnation that ends at its commit.
        EndDecidedAtCommit,
        /// The futures that one event of a workflow completes do so in the order of their creation.
        RandomBranch,
        /// A continuation drops the signals that the workflow has not taken.
        SignalsNotCarried,
        /// A node trusts a record of the witness that is older than one that it has seen.
        OldRecordAccepted,
        /// A shard stays paused although its lease has returned.
        PauseOutlastsLapse,
        /// A node takes over however long it was cut off from the witness.
        SeatNeverExpires,
        /// The retry of a command that waits for a call is handled as a new command.
        RetryCallsAgain,
        /// The retry of a command that waits for another entity asks that entity again.
        RetryAsksAgain,
        /// An attempt that has ended can still emit live output.
        StaleAttemptEmits,
        /// Each continuation of a workflow derives its idempotency keys from a new seed.
        KeysReseeded,
        /// A workflow's steps that wait for a later batch are taken for a change of its code.
        QueueUnmarked,
        /// A continuation forgets the children and calls that its run must stop.
        OwnedWorkForgotten,
        /// A source that reconnects continues one offset too far.
        ReconnectSkipsRecord,
        /// A source's checkpoint passes the records that are in flight.
        CheckpointPassesRecords,
        /// An entity does not recognize a record that it has executed.
        RecordRepeated,
        /// An entity executes a record although its predecessor has failed.
        RecordOvertakes,
        /// A release takes a snapshot although it has read past the fields of a newer one.
        IgnoredFieldsSnapshotted,
        /// A snapshot that differs from a replay is kept.
        ChangedApplyUnnoticed,
        /// A write's reply is sent at its commit, although an earlier reply still waits.
        ReplyOvertakes,
        /// The reply of an entity that has given up its actor is sent although its batch has failed.
        ReplyAfterRejection,
    }
}
