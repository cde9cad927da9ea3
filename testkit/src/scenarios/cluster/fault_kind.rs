//! The kinds of fault that this scenario injects.

/// A kind of trouble.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Trouble {
    /// One node loses power.
    Crash,
    /// One process is killed.
    Kill,
    /// All nodes, or most of them, lose power at once.
    CrashMany,
    /// A node is shut down in good order, and starts again.
    Restart,
    /// A leader is cut off, and the others lose power for a moment.
    LeaderAlone,
    /// Nodes are cut off, in both directions or in one.
    Cut,
    /// A line is slow.
    Slow,
    /// A session breaks.
    Break,
    /// Nothing reaches a node and nothing leaves it for a while.
    Freeze,
    /// A node's clock jumps, by up to an hour.
    Skew,
    /// A node's disk is slow to sync.
    Stall,
    /// A shard's leadership is handed over.
    Transfer,
    /// A node's disk is lost; an empty one takes its place.
    Replace,
    /// A node leaves the cluster, and joins it again with an empty disk.
    Leave,
    /// A node is drained for maintenance.
    Maintain,
    /// A node gives everything away for a while.
    Decommission,
    /// All nodes are drained and restarted, one after the other.
    Rolling,
    /// Nothing is moved for balance for a while.
    Pause,
    /// A node is away for so long that others get its replicas.
    Away,
    /// All nodes lose power right after an acknowledgement.
    CrashAtAck,
    /// A node comes back, and loses power soon after, several times.
    CrashLoop,
    /// A voter loses power right after it promised its vote, and is asked again by another.
    TwoVotes,
    /// A node's disk fails to sync, and its log stops for good.
    FailSync,
    /// A node's log rots.
    Damage,
}

impl Trouble {
    const USUAL: [Trouble; 19] = [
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

    /// What is drawn beside them: see [`Plan::harden`].
    const HARD: [Trouble; 5] = [
        Trouble::CrashAtAck,
        Trouble::CrashLoop,
        Trouble::TwoVotes,
        Trouble::FailSync,
        Trouble::Damage,
    ];

    /// The name in the summary.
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
