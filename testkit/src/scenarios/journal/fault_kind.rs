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
    /// All nodes lose power right after an acknowledgement.
    CrashAtAck,
    /// A node is down for long enough that the others' logs move on without it.
    LongDowntime,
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
    /// One session breaks, or all sessions of an isolated leader.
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
    /// All nodes, or most of them, lose power in the middle of a write.
    TearTails,
    /// The last write of a killed node is corrupted, and the nodes that also have it return last.
    DamageTail,
    /// The writers pause, so that groups fall asleep.
    Lull,
}

impl Fault {
    pub(crate) const ALL: [Fault; 23] = [
        Fault::Crash,
        Fault::Kill,
        Fault::CrashMany,
        Fault::CrashAtAck,
        Fault::LongDowntime,
        Fault::CrashLoop,
        Fault::TwoVotes,
        Fault::LeaderAlone,
        Fault::Cut,
        Fault::Slow,
        Fault::Break,
        Fault::Freeze,
        Fault::Skew,
        Fault::Stall,
        Fault::FailSync,
        Fault::Maintain,
        Fault::Transfer,
        Fault::Move,
        Fault::Replace,
        Fault::Damage,
        Fault::TearTails,
        Fault::DamageTail,
        Fault::Lull,
    ];

    /// Returns the name used in the summary.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Fault::Crash => "crash",
            Fault::Kill => "kill",
            Fault::CrashMany => "crash_many",
            Fault::CrashAtAck => "crash_at_ack",
            Fault::LongDowntime => "long_away",
            Fault::CrashLoop => "crash_loop",
            Fault::TwoVotes => "two_votes",
            Fault::LeaderAlone => "leader_alone",
            Fault::Cut => "cut",
            Fault::Slow => "slow",
            Fault::Break => "break",
            Fault::Freeze => "freeze",
            Fault::Skew => "skew",
            Fault::Stall => "stall",
            Fault::FailSync => "fail_sync",
            Fault::Maintain => "maintain",
            Fault::Transfer => "transfer",
            Fault::Move => "move",
            Fault::Replace => "disk_replaced",
            Fault::Damage => "disk_damaged",
            Fault::TearTails => "tails_torn",
            Fault::DamageTail => "tail_damaged",
            Fault::Lull => "lull",
        }
    }

    /// Returns whether the membership task injects this fault. Such faults run one at a time.
    pub(crate) fn is_membership_fault(self) -> bool {
        matches!(
            self,
            Fault::Transfer | Fault::Move | Fault::Replace | Fault::Damage | Fault::DamageTail
        )
    }
}
