//! The kinds of fault that this scenario injects.

use duractor_testkit::__private::named_enum;

named_enum! {
    /// A kind of fault.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub(crate) enum Fault {
        /// One node loses power.
        Crash = "crash",
        /// One process is killed.
        Kill = "kill",
        /// All nodes, or most of them, lose power at once.
        CrashMany = "crash_many",
        /// All nodes lose power right after an acknowledgement.
        CrashAtAck = "crash_at_ack",
        /// A node is down for long enough that the others' logs move on without it.
        LongDowntime = "long_away",
        /// A node repeatedly restarts and loses power soon after.
        CrashLoop = "crash_loop",
        /// A voter loses power right after granting its vote, and is then asked by another
        /// candidate.
        TwoVotes = "two_votes",
        /// A leader is isolated, and the other nodes briefly lose power.
        LeaderAlone = "leader_alone",
        /// Links are cut in one or both directions.
        Cut = "cut",
        /// A link is slow.
        Slow = "slow",
        /// One session breaks, or all sessions of an isolated leader.
        Break = "break",
        /// A node is paused for a while.
        Freeze = "freeze",
        /// A node's clock jumps.
        Skew = "skew",
        /// A node's disk is slow to sync.
        Stall = "stall",
        /// A node's disk fails to sync.
        FailSync = "fail_sync",
        /// A node seals and merges its files.
        Maintain = "maintain",
        /// Leadership is transferred.
        Transfer = "transfer",
        /// A shard moves to other nodes.
        Move = "move",
        /// A node's disk is replaced with an empty one.
        Replace = "disk_replaced",
        /// A node's disk is corrupted.
        Damage = "disk_damaged",
        /// All nodes, or most of them, lose power in the middle of a write.
        TearTails = "tails_torn",
        /// The last write of a killed node is corrupted, and the nodes that also have it return
        /// last.
        DamageTail = "tail_damaged",
        /// The writers pause, so that groups fall asleep.
        Lull = "lull",
    }
    pub(crate) fn name;
    const ALL: [Self; 23];
}

impl Fault {
    /// Returns whether the membership task injects this fault. Such faults run one at a time.
    pub(crate) fn is_membership_fault(self) -> bool {
        matches!(
            self,
            Fault::Transfer | Fault::Move | Fault::Replace | Fault::Damage | Fault::DamageTail
        )
    }
}
