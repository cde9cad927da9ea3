//! The kinds of fault that this scenario injects.

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Trouble {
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
    /// A session breaks.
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

impl Trouble {
    pub(super) const USUAL: [Trouble; 19] = [
        Trouble::Crash,
        Trouble::Kill,
        Trouble::CrashMany,
        Trouble::Restart,
        Trouble::LeaderAlone,
        Trouble::Cut,
        Trouble::Slow,
        Trouble::Break,
        Trouble::Freeze,
        Trouble::Skew,
        Trouble::Stall,
        Trouble::Transfer,
        Trouble::Replace,
        Trouble::Leave,
        Trouble::Maintain,
        Trouble::Decommission,
        Trouble::Rolling,
        Trouble::Pause,
        Trouble::Away,
    ];

    /// Additional faults drawn by [`Plan::harden`].
    pub(super) const HARD: [Trouble; 5] = [
        Trouble::CrashAtAck,
        Trouble::CrashLoop,
        Trouble::TwoVotes,
        Trouble::FailSync,
        Trouble::Damage,
    ];

    /// Returns the name shown in the summary.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Trouble::Crash => "crash",
            Trouble::Kill => "kill",
            Trouble::CrashMany => "crash_many",
            Trouble::Restart => "restart",
            Trouble::LeaderAlone => "leader_alone",
            Trouble::Cut => "cut",
            Trouble::Slow => "slow",
            Trouble::Break => "break",
            Trouble::Freeze => "freeze",
            Trouble::Skew => "skew",
            Trouble::Stall => "stall",
            Trouble::Transfer => "transfer",
            Trouble::Replace => "disk_replaced",
            Trouble::Leave => "leave",
            Trouble::Maintain => "maintain",
            Trouble::Decommission => "decommission",
            Trouble::Rolling => "rolling",
            Trouble::Pause => "pause",
            Trouble::Away => "away",
            Trouble::CrashAtAck => "crash_at_ack",
            Trouble::CrashLoop => "crash_loop",
            Trouble::TwoVotes => "two_votes",
            Trouble::FailSync => "fail_sync",
            Trouble::Damage => "disk_damaged",
        }
    }
}
