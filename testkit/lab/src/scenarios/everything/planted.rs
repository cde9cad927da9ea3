//! Planted bugs that the simulation of all features must detect.

use super::{
    names::Name,
    plan::{Fault, Plan, STANDALONE},
};
use crate::scenarios::planting::bugs;

bugs! {
    /// A bug that can be planted where features or mistakes meet. All need the `planted` feature.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Planted {
        /// A commit is acknowledged although its wait for PostgreSQL's standby was cancelled.
        CancelledWaitAcknowledged = "cancelled-wait-acked", plants postgres::CancelledWaitAcknowledged;
        /// A restore of the database begins no lineage.
        RestoreUnnoticed = "restore-unnoticed", plants postgres::RestoreUnnoticed;
        /// A node continues a backup without proof that its log continues it.
        UnprovenHistory = "unproven-history", plants backup::UnprovenHistory;
        /// A primary serves before it has asked the other sites.
        ServesUnasked = "serves-unasked", plants backup::ServesUnasked;
        /// A standby follows a source that has gone back to an earlier state.
        FollowsRollback = "follows-rollback", plants backup::FollowsRollback;
        /// A cluster accepts a node that started from an old copy of its directory.
        OldCopyAccepted = "old-copy-accepted", plants node::OldCopyAccepted;
        /// The archiver reports its health without reading anything back.
        UnreadHealth = "unread-health", plants backup::UnreadHealth;
        /// An erasure completes without the other sites.
        ErasureIgnoresSites = "erasure-ignores-sites", plants backup::ErasureIgnoresSites;
        /// The status counts a full disk as a working replica.
        FullDiskCounts = "full-disk-counts", plants node::FullDiskCounts;
        /// A reset marks parked events as replays.
        ParkedEventsReplayed = "parked-replayed", plants node::ParkedEventsReplayed;
        /// Events are deleted without a record for the projections and queries that lack them.
        DeletionUnrecorded = "deletion-unrecorded", plants node::DeletionUnrecorded;
        /// A watcher that is behind skips the deleted events without an error.
        WatchSkipsDeleted = "watch-skips-deleted", plants node::WatchSkipsDeleted;
        /// Each attempt of a call to an activity has another idempotency key.
        KeyPerAttempt = "key-per-attempt", plants node::KeyPerAttempt;
        /// The retry of a command that waits for another entity asks that entity again.
        AskRepeated = "ask-repeated", plants node::RetryAsksAgain;
        /// An attempt that has ended can still emit live output.
        StaleAttemptEmits = "stale-attempt-emits", plants node::StaleAttemptEmits;
        /// A replayed workflow sends a command that its history already has.
        StepRepeated = "step-repeated", plants node::StepRepeated;
        /// A command is sent to a singleton actor again although it may have been handled.
        ActorAskedAgain = "actor-asked-again", plants node::ActorAskedAgain;
        /// A lost fragment of a redundant backup counts as repaired without being written.
        RepairUnwritten = "repair-unwritten", plants backup::RepairUnwritten;
        /// Events leave the disk although their objects were not read back.
        TierUnverified = "tier-unverified", plants backup::TierUnverified;
        /// A copy of a directory removes tiered objects that the original needs.
        ClaimsIgnored = "claims-ignored", plants journal::ClaimsIgnored;
        /// A shard that was split off in a database does not read its parent's events.
        InheritedEventsMissed = "inherited-missed", plants postgres::InheritedEventsMissed;
        /// One of two nodes continues alone without being in sync.
        StaleTakesOver = "stale-takes-over", plants node::StaleTakesOver;
        /// An old copy of a node that was alone does not check the witness.
        OldClaimAccepted = "old-claim-accepted", plants node::OldClaimAccepted;
        /// A copy of a directory removes the tiered objects of an original that is stopped.
        CopyOwnsObjects = "copy-owns-objects", plants journal::CopyOwnsObjects;
        /// An erasure completes although the tier has the logs from before a restore.
        UnownedIgnored = "unowned-ignored", plants journal::UnownedIgnored;
        /// A node trusts a witness that has gone back to an earlier state.
        OldRecordAccepted = "old-record-accepted", plants node::OldRecordAccepted;
        /// Two mirrors can be used only together.
        MirrorsNeedBoth = "mirrors-need-both", plants backup::MirrorsNeedBoth;
        /// A shard stays paused although its lease has returned.
        PauseOutlastsLapse = "pause-outlasts-lapse", plants node::PauseOutlastsLapse;
        /// A node takes over however long it was cut off from the witness.
        SeatNeverExpires = "seat-never-expires", plants node::SeatNeverExpires;
        /// A copy of a stopped node continues its original's backups.
        CopyContinuesBackups = "copy-continues-backups", plants backup::CopyContinuesBackups;
        /// A node shuts down without archiving its last writes.
        StopSkipsArchive = "stop-skips-archive", plants backup::StopSkipsArchive;
        /// A source that reconnects continues one offset too far.
        RecordSkipped = "record-skipped", plants node::ReconnectSkipsRecord;
        /// A source's checkpoint passes the records that are in flight.
        CheckpointAhead = "checkpoint-ahead", plants node::CheckpointPassesRecords;
        /// An entity does not recognize a record that it has executed.
        RecordRepeated = "record-repeated", plants node::RecordRepeated;
        /// A release takes a snapshot although it has read past the fields of a newer one.
        IgnoredFieldsSnapshotted = "ignored-snapshotted", plants node::IgnoredFieldsSnapshotted;
        /// A snapshot that differs from a replay is kept.
        ChangedApplyUnnoticed = "apply-unnoticed", plants node::ChangedApplyUnnoticed;
    }
    const ALL: &[Self];
}

impl Planted {
    /// Gives a plan the features and the mistake that expose the bug.
    pub(crate) fn expose(self, plan: &mut Plan) {
        use Name::{Activities, Backups, Erasure, Postgres, ReadModels, Sites};
        let (features, mistake): (&[Name], _) = match self {
            Self::CancelledWaitAcknowledged => (&[Postgres], "commits_cancelled"),
            Self::RestoreUnnoticed => (&[Postgres], "database_restored"),
            Self::UnprovenHistory => (&[Backups], "old_directory"),
            Self::CopyContinuesBackups => (&[Backups], "copy_with_backup_url"),
            Self::StopSkipsArchive => (&[Name::Restores], "ephemeral_restart"),
            Self::ServesUnasked => (&[Sites], "former_primary_restarted"),
            Self::FollowsRollback => (&[Sites], "old_directory"),
            Self::OldCopyAccepted => (&[], "old_replica"),
            Self::UnreadHealth => (&[Backups], "backup_object_damaged"),
            Self::ErasureIgnoresSites => (&[Sites, Erasure], "former_primary_restarted"),
            Self::FullDiskCounts => (&[], "disk_full"),
            Self::ParkedEventsReplayed => (&[ReadModels], "reset_while_parked"),
            Self::DeletionUnrecorded => (&[ReadModels], "release_without_projection"),
            Self::WatchSkipsDeleted => (&[Name::Watches], "snapshots_removed"),
            Self::KeyPerAttempt | Self::StaleAttemptEmits => (&[Activities], "snapshots_removed"),
            Self::AskRepeated => (&[Name::Deliveries], "snapshots_removed"),
            Self::StepRepeated => (&[Name::Workflows], "snapshots_removed"),
            Self::ActorAskedAgain => (&[Name::Actors], "snapshots_removed"),
            Self::RecordSkipped | Self::RecordRepeated | Self::CheckpointAhead => {
                (&[Name::Brokers], "snapshots_removed")
            }
            Self::IgnoredFieldsSnapshotted | Self::ChangedApplyUnnoticed => {
                (&[Name::Releases], "snapshots_removed")
            }
            Self::RepairUnwritten => (&[Backups], "snapshots_removed"),
            Self::TierUnverified => (&[Name::Tier], "snapshots_removed"),
            Self::ClaimsIgnored | Self::CopyOwnsObjects => (&[Name::Tier], "copy_with_tier_url"),
            Self::UnownedIgnored => (&[Name::Tier, Name::Restores, Erasure], "snapshots_removed"),
            Self::MirrorsNeedBoth => (&[Name::Tier], "mirror_lost"),
            Self::OldRecordAccepted => (&[Name::Witness], "witness_put_back"),
            Self::SeatNeverExpires => (&[Name::Witness], "witness_restored_unseen"),
            Self::InheritedEventsMissed => (&[Postgres, Name::Splits, Backups], "location_emptied"),
            Self::StaleTakesOver => (&[Name::Witness], "stale_node_started"),
            Self::PauseOutlastsLapse => (&[Name::Witness, Name::Actors], "snapshots_removed"),
            Self::OldClaimAccepted => (&[Name::Witness], "old_copy_alone"),
        };
        plan.is_redundant = self == Self::RepairUnwritten;
        plan.faults.extend((self == Self::TierUnverified).then_some(Fault::StoreError));
        plan.always_replays |= self == Self::StepRepeated;
        // The features that change the machines or the history would hide some bugs.
        plan.features.retain(|name| {
            matches!(name, Name::Nodes | Name::Tenants | Name::Transactions | Name::Deliveries)
        });
        features.iter().for_each(|name| plan.enable(*name));
        plan.sizes = if features.is_empty() { &[3] } else { &[STANDALONE] };
        (plan.mistakes, plan.first_mistake) = (1, Some(mistake));
        if self == Self::StopSkipsArchive {
            plan.sizes = &[STANDALONE, 3];
        }
        if matches!(self, Self::RecordSkipped | Self::RecordRepeated) {
            (plan.sizes, plan.fault_rate, plan.loads_ms) = (&[3], 0.1, vec![4_000]);
        }
        if self == Self::CheckpointAhead {
            plan.loads_ms = vec![4_000];
        }
        if self == Self::PauseOutlastsLapse {
            // Any change of the owner would end the pause.
            (plan.faults, plan.fault_rate, plan.mistakes) = ([Fault::Partition].into(), 0.1, 0);
        }
    }
}
