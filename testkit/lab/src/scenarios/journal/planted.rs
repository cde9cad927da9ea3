//! Planted bugs that the simulation must find. Some are in the simulation's handling of disks and
//! members; the others are inside the journal, behind its `planted` feature.

use super::fault_kind::Fault::{self, *};
use crate::scenarios::planting::bugs;

bugs! {
    /// A bug in a replicated journal.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Planted {
        /// Writes are acknowledged before they are fsynced. The fsync happens before the next
        /// write.
        AckBeforeFsync = "ack-before-fsync", needs [CrashAtAck, Stall];
        /// A vote is granted before it is durable.
        VoteNotSynced = "vote-not-synced", plants journal::VoteNotSynced,
            needs [TwoVotes, TwoVotes, TwoVotes];
        /// A restarted replica votes immediately, although a leader's lease may depend on it not
        /// voting.
        PromiseForgotten = "promise-forgotten", plants journal::PromiseForgotten,
            needs [LeaderAlone; 12];
        /// A node that believes it is the leader passes a barrier without confirming with a quorum.
        StaleLeaderRead = "stale-leader-read", plants journal::StaleLeaderRead,
            needs [Cut, Cut, Freeze, Transfer];
        /// Batches from an earlier epoch are applied.
        SkipEpochCheck = "skip-epoch-check", plants journal::EpochUnchecked, needs [Cut, Transfer];
        /// Batches are applied regardless of their expected sequence number.
        SkipSeqCheck = "skip-seq-check", plants journal::SeqUnchecked, needs [Cut, Transfer];
        /// A node whose disk was wiped rejoins as the same incarnation.
        WipedDisk = "wiped-disk", needs [Replace, Replace, Crash, Crash];
        /// A frame that fails verification is truncated as a torn tail, regardless of what follows
        /// it.
        CutAtDamage = "cut-at-damage", plants journal::CutAtDamage,
            needs [Damage, Damage, Crash, Kill];
        /// A restarted leader resumes leadership without an election.
        LeaderRestore = "leader-restore", plants journal::LeaderRestore,
            needs [CrashAtAck, Crash, Kill, Stall, Stall];
        /// A checkpoint is considered complete after its first chunk.
        HalfCheckpoint = "half-checkpoint", plants journal::HalfCheckpoint,
            needs [LongDowntime, CrashLoop, Maintain, Maintain];
        /// Duplicate requests are not recognized.
        ForgetRequests = "forget-requests", plants journal::DedupForgotten,
            needs [Cut, Kill, Transfer];
        /// Entries that Raft has purged are treated as deleted events when their segment is sealed.
        PurgeRetained = "purge-retained", plants journal::PurgeRetained, needs [Maintain, Maintain];
        /// A replica votes as usual after discarding a log tail that it may have acknowledged.
        TailForgotten = "tail-forgotten", plants journal::TailForgotten, needs [DamageTail];
        /// An election after a closed link does not wait until the old leader stops serving reads.
        ElectionAtOnce = "election-at-once", plants journal::ElectionAtOnce,
            needs [Break; 8];
        /// The winner of such an election does not wait for the old leader's ownership to end.
        OverlapIgnored = "overlap-ignored", plants journal::OverlapIgnored, needs [Break; 8];
        /// A sleeping leader does not wake when its lease runs out.
        LeaderOversleeps = "leader-oversleeps", plants journal::LeaderOversleeps,
            needs [Lull, Lull, Lull, Freeze, Freeze, Freeze];
    }
    const ALL: &[Self];
}

impl Planted {
    /// Returns whether the bug only shows in a read on one leader right after a write on another.
    pub(super) fn needs_reads(self) -> bool {
        matches!(self, Planted::PromiseForgotten | Planted::StaleLeaderRead)
    }

    /// Returns whether the bug only shows once logs have been truncated.
    pub(super) fn needs_bytes(self) -> bool {
        matches!(self, Planted::HalfCheckpoint | Planted::PurgeRetained | Planted::CutAtDamage)
    }
}
