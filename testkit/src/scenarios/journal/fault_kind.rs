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
    /// All nodes lose power right after an acknowledgement.
    CrashAtAck,
    /// A node is away for long, so that the others' logs go on without it.
    LongAway,
    /// A node comes back, and loses power soon after, several times.
    CrashLoop,
    /// A voter loses power right after it promised its vote, and is asked again by another.
    TwoVotes,
    /// A leader is cut off, and the others lose power for a moment.
    LeaderAlone,
    /// Nodes are cut off, in both directions or in one.
    Cut,
    /// A line is slow.
    Slow,
    /// A session breaks.
    Break,
    /// A node does not move for a while.
    Freeze,
    /// A node's clock jumps.
    Skew,
    /// A node's disk is slow to sync.
    Stall,
    /// A node's disk fails to sync.
    FailSync,
    /// A node seals and merges its files.
    Maintain,
    /// Leadership is handed over.
    Transfer,
    /// A shard moves to other nodes.
    Move,
    /// A node's disk is lost; an empty one takes its place.
    Replace,
    /// A node's disk rots.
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

    /// The name in the summary.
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

    /// Whether it is for whoever changes members: one such thing at a time.
    pub(crate) fn of_members(self) -> bool {
        matches!(self, Trouble::Transfer | Trouble::Move | Trouble::Replace | Trouble::Damage)
    }
}
