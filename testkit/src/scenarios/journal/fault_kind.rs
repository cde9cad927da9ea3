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
    /// All nodes lose power right after an acknowledgement.
    CrashAtAck,
    /// A node is down for long enough that the others' logs move on without it.
    LongAway,
    /// A node repeatedly restarts and loses power soon after.
    CrashLoop,
    /// A voter loses power right after granting its vote, and is then asked by another candidate.
    TwoVotes,
    /// A leader is isolated, and the other nodes briefly lose power.
    LeaderAlone,
    /// Links are cut in one or both directions.
    Cut,
    /// A link is slow.
    Slow,
    /// A session breaks.
    Break,
    /// A node is paused for a while.
    Freeze,
    /// A node's clock jumps.
    Skew,
    /// A node's disk is slow to sync.
    Stall,
    /// A node's disk fails to sync.
    FailSync,
    /// A node seals and merges its files.
    Maintain,
    /// Leadership is transferred.
    Transfer,
    /// A shard moves to other nodes.
    Move,
    /// A node's disk is replaced with an empty one.
    Replace,
    /// A node's disk is corrupted.
    Damage,
}

impl Trouble {
    pub(crate) const ALL: [Trouble; 20] = [
        Trouble::Crash,
        Trouble::Kill,
        Trouble::CrashMany,
        Trouble::CrashAtAck,
        Trouble::LongAway,
        Trouble::CrashLoop,
        Trouble::TwoVotes,
        Trouble::LeaderAlone,
        Trouble::Cut,
        Trouble::Slow,
        Trouble::Break,
        Trouble::Freeze,
        Trouble::Skew,
        Trouble::Stall,
        Trouble::FailSync,
        Trouble::Maintain,
        Trouble::Transfer,
        Trouble::Move,
        Trouble::Replace,
        Trouble::Damage,
    ];

    /// Returns the name used in the summary.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Trouble::Crash => "crash",
            Trouble::Kill => "kill",
            Trouble::CrashMany => "crash_many",
            Trouble::CrashAtAck => "crash_at_ack",
            Trouble::LongAway => "long_away",
            Trouble::CrashLoop => "crash_loop",
            Trouble::TwoVotes => "two_votes",
            Trouble::LeaderAlone => "leader_alone",
            Trouble::Cut => "cut",
            Trouble::Slow => "slow",
            Trouble::Break => "break",
            Trouble::Freeze => "freeze",
            Trouble::Skew => "skew",
            Trouble::Stall => "stall",
            Trouble::FailSync => "fail_sync",
            Trouble::Maintain => "maintain",
            Trouble::Transfer => "transfer",
            Trouble::Move => "move",
            Trouble::Replace => "disk_replaced",
            Trouble::Damage => "disk_damaged",
        }
    }

    /// Returns whether the membership task injects this fault. Such faults run one at a time.
    pub(crate) fn of_members(self) -> bool {
        matches!(self, Trouble::Transfer | Trouble::Move | Trouble::Replace | Trouble::Damage)
    }
}
