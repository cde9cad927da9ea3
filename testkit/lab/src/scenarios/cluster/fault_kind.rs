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
        /// A node shuts down gracefully and restarts.
        Restart = "restart",
        /// A leader is partitioned, and the other nodes briefly lose power.
        LeaderAlone = "leader_alone",
        /// Nodes are partitioned, in one or both directions.
        Cut = "cut",
        /// A link is slow.
        Slow = "slow",
        /// One session breaks, or all sessions of an isolated leader.
        Break = "break",
        /// A node neither receives nor sends anything for a while.
        Freeze = "freeze",
        /// A node's clock jumps by up to an hour.
        Skew = "skew",
        /// A node's disk is slow to sync.
        Stall = "stall",
        /// A shard's leadership is transferred.
        Transfer = "transfer",
        /// A node's disk is replaced with an empty one.
        Replace = "disk_replaced",
        /// A node leaves the cluster and rejoins with an empty disk.
        Leave = "leave",
        /// A node is drained for maintenance.
        Maintain = "maintain",
        /// A node is decommissioned for a while.
        Decommission = "decommission",
        /// All nodes are drained and restarted in turn.
        Rolling = "rolling",
        /// Rebalancing is paused for a while.
        Pause = "pause",
        /// A node is down long enough for its replicas to be reassigned.
        Away = "away",
        /// All nodes lose power right after an acknowledgement.
        CrashAtAck = "crash_at_ack",
        /// A node repeatedly restarts and loses power soon afterwards.
        CrashLoop = "crash_loop",
        /// A voter loses power right after granting its vote, and another candidate then requests
        /// it.
        TwoVotes = "two_votes",
        /// A node's disk fails to sync, which stops its log permanently.
        FailSync = "fail_sync",
        /// A node's log is corrupted.
        Damage = "disk_damaged",
    }
    pub(crate) fn name;
    const ALL: &[Self];
}

impl Fault {
    /// The faults that any seed can draw.
    pub(super) const USUAL: &[Fault] = Self::ALL.split_at(Fault::CrashAtAck as usize).0;
    /// The remaining faults, which only `Plan::harden` draws.
    pub(super) const HARD: &[Fault] = Self::ALL.split_at(Fault::CrashAtAck as usize).1;
}
