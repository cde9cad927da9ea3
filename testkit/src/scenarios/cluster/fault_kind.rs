//! The kinds of fault that this scenario injects.

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// One node loses power.
    Crash,
    /// One process is killed.
    Kill,
    /// All nodes, or most of them, lose power at once.
    CrashMany,
    /// A node shuts down gracefully and restarts.
    Restart,
    /// A leader is partitioned, and the other nodes briefly lose power.
    LeaderAlone,
    /// Nodes are partitioned, in one or both directions.
    Cut,
    /// A link is slow.
    Slow,
    /// One session breaks, or all sessions of an isolated leader.
    Break,
    /// A node neither receives nor sends anything for a while.
    Freeze,
    /// A node's clock jumps by up to an hour.
    Skew,
    /// A node's disk is slow to sync.
    Stall,
    /// A shard's leadership is transferred.
    Transfer,
    /// A node's disk is replaced with an empty one.
    Replace,
    /// A node leaves the cluster and rejoins with an empty disk.
    Leave,
    /// A node is drained for maintenance.
    Maintain,
    /// A node is decommissioned for a while.
    Decommission,
    /// All nodes are drained and restarted in turn.
    Rolling,
    /// Rebalancing is paused for a while.
    Pause,
    /// A node is down long enough for its replicas to be reassigned.
    Away,
    /// All nodes lose power right after an acknowledgement.
    CrashAtAck,
    /// A node repeatedly restarts and loses power soon afterwards.
    CrashLoop,
    /// A voter loses power right after granting its vote, and another candidate then requests it.
    TwoVotes,
    /// A node's disk fails to sync, which stops its log permanently.
    FailSync,
    /// A node's log is corrupted.
    Damage,
}

impl Fault {
    pub(super) const USUAL: [Fault; 19] = [
        Fault::Crash,
        Fault::Kill,
        Fault::CrashMany,
        Fault::Restart,
        Fault::LeaderAlone,
        Fault::Cut,
        Fault::Slow,
        Fault::Break,
        Fault::Freeze,
        Fault::Skew,
        Fault::Stall,
        Fault::Transfer,
        Fault::Replace,
        Fault::Leave,
        Fault::Maintain,
        Fault::Decommission,
        Fault::Rolling,
        Fault::Pause,
        Fault::Away,
    ];

    /// Additional faults drawn by [`Plan::harden`].
    pub(super) const HARD: [Fault; 5] =
        [Fault::CrashAtAck, Fault::CrashLoop, Fault::TwoVotes, Fault::FailSync, Fault::Damage];

    /// Returns the name shown in the summary.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Fault::Crash => "crash",
            Fault::Kill => "kill",
            Fault::CrashMany => "crash_many",
            Fault::Restart => "restart",
            Fault::LeaderAlone => "leader_alone",
            Fault::Cut => "cut",
            Fault::Slow => "slow",
            Fault::Break => "break",
            Fault::Freeze => "freeze",
            Fault::Skew => "skew",
            Fault::Stall => "stall",
            Fault::Transfer => "transfer",
            Fault::Replace => "disk_replaced",
            Fault::Leave => "leave",
            Fault::Maintain => "maintain",
            Fault::Decommission => "decommission",
            Fault::Rolling => "rolling",
            Fault::Pause => "pause",
            Fault::Away => "away",
            Fault::CrashAtAck => "crash_at_ack",
            Fault::CrashLoop => "crash_loop",
            Fault::TwoVotes => "two_votes",
            Fault::FailSync => "fail_sync",
            Fault::Damage => "disk_damaged",
        }
    }
}
