//! Planted bugs that the simulation must find. Some are in the simulation's handling of disks and
//! members; the others are inside the journal, behind its `planted` feature.

use super::fault_kind::Fault;

/// A bug in a replicated journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Planted {
    /// Writes are acknowledged before they are fsynced. The fsync happens before the next write.
    AckBeforeFsync,
    /// A vote is granted before it is durable.
    VoteNotSynced,
    /// A restarted replica votes immediately, although a leader's lease may depend on it not
    /// voting.
    PromiseForgotten,
    /// A node that believes it is the leader passes a barrier without confirming with a quorum.
    StaleLeaderRead,
    /// Batches from an earlier epoch are applied.
    SkipEpochCheck,
    /// Batches are applied regardless of their expected sequence number.
    SkipSeqCheck,
    /// A node whose disk was wiped rejoins as the same incarnation.
    WipedDisk,
    /// A frame that fails verification is truncated as a torn tail, regardless of what follows it.
    CutAtDamage,
    /// A restarted leader resumes leadership without an election.
    LeaderRestore,
    /// A checkpoint is considered complete after its first chunk.
    HalfCheckpoint,
    /// Duplicate requests are not recognized.
    ForgetRequests,
    /// Entries that Raft has purged are treated as deleted events when their segment is sealed.
    PurgeRetained,
}

impl Planted {
    /// All bugs.
    pub const ALL: [Planted; 12] = [
        Planted::AckBeforeFsync,
        Planted::VoteNotSynced,
        Planted::PromiseForgotten,
        Planted::StaleLeaderRead,
        Planted::SkipEpochCheck,
        Planted::SkipSeqCheck,
        Planted::WipedDisk,
        Planted::CutAtDamage,
        Planted::LeaderRestore,
        Planted::HalfCheckpoint,
        Planted::ForgetRequests,
        Planted::PurgeRetained,
    ];

    /// Returns the command-line name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Planted::AckBeforeFsync => "ack-before-fsync",
            Planted::VoteNotSynced => "vote-not-synced",
            Planted::PromiseForgotten => "promise-forgotten",
            Planted::StaleLeaderRead => "stale-leader-read",
            Planted::SkipEpochCheck => "skip-epoch-check",
            Planted::SkipSeqCheck => "skip-seq-check",
            Planted::WipedDisk => "wiped-disk",
            Planted::CutAtDamage => "cut-at-damage",
            Planted::LeaderRestore => "leader-restore",
            Planted::HalfCheckpoint => "half-checkpoint",
            Planted::ForgetRequests => "forget-requests",
            Planted::PurgeRetained => "purge-retained",
        }
    }

    /// Returns the bug with the given name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Planted> {
        Planted::ALL.into_iter().find(|planted| planted.name() == name)
    }

    /// Returns whether this build can plant the bug. Bugs inside the journal require the `planted`
    /// feature.
    #[must_use]
    pub fn available(self) -> bool {
        cfg!(feature = "planted") || matches!(self, Planted::AckBeforeFsync | Planted::WipedDisk)
    }

    /// Returns the faults that expose the bug. Other random faults are injected as well.
    pub(super) fn needs(self) -> &'static [Fault] {
        use Fault::{
            Crash, CrashAtAck, CrashLoop, Cut, Damage, Freeze, Kill, LeaderAlone, LongDowntime,
            Maintain, Replace, Stall, Transfer, TwoVotes,
        };
        match self {
            Planted::AckBeforeFsync => &[CrashAtAck, Stall],
            Planted::VoteNotSynced => &[TwoVotes, TwoVotes, TwoVotes],
            Planted::PromiseForgotten => &[LeaderAlone; 12],
            Planted::StaleLeaderRead => &[Cut, Cut, Freeze, Transfer],
            Planted::SkipEpochCheck | Planted::SkipSeqCheck => &[Cut, Transfer],
            Planted::WipedDisk => &[Replace, Replace, Crash, Crash],
            Planted::CutAtDamage => &[Damage, Damage, Crash, Kill],
            Planted::LeaderRestore => &[CrashAtAck, Crash, Kill, Stall, Stall],
            Planted::HalfCheckpoint => &[LongDowntime, CrashLoop, Maintain, Maintain],
            Planted::ForgetRequests => &[Cut, Kill, Transfer],
            Planted::PurgeRetained => &[Maintain, Maintain],
        }
    }

    /// Returns whether the bug only shows in a read on one leader right after a write on another.
    pub(super) fn needs_reads(self) -> bool {
        matches!(self, Planted::PromiseForgotten | Planted::StaleLeaderRead)
    }

    /// Returns whether the bug only shows once logs have been truncated.
    pub(super) fn needs_bytes(self) -> bool {
        matches!(self, Planted::HalfCheckpoint | Planted::PurgeRetained | Planted::CutAtDamage)
    }
}

/// Plants a journal bug on this thread, or removes it.
#[cfg(feature = "planted")]
pub(super) fn plant(bug: Option<Planted>) {
    use duractor_journal::planted::{Planted as Inside, plant};
    plant(match bug {
        Some(Planted::VoteNotSynced) => Some(Inside::VoteNotSynced),
        Some(Planted::PromiseForgotten) => Some(Inside::PromiseForgotten),
        Some(Planted::StaleLeaderRead) => Some(Inside::StaleLeaderRead),
        Some(Planted::SkipEpochCheck) => Some(Inside::EpochUnchecked),
        Some(Planted::SkipSeqCheck) => Some(Inside::SeqUnchecked),
        Some(Planted::CutAtDamage) => Some(Inside::CutAtDamage),
        Some(Planted::LeaderRestore) => Some(Inside::LeaderRestore),
        Some(Planted::HalfCheckpoint) => Some(Inside::HalfCheckpoint),
        Some(Planted::ForgetRequests) => Some(Inside::DedupForgotten),
        Some(Planted::PurgeRetained) => Some(Inside::PurgeRetained),
        Some(Planted::AckBeforeFsync | Planted::WipedDisk) | None => None,
    });
}

#[cfg(not(feature = "planted"))]
pub(super) fn plant(_bug: Option<Planted>) {}

/// A further bug that can be planted in journal groups. [`Planted`] is exhaustive, so new bugs are
/// added here. All of them need the `planted` feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Defect {
    /// A replica votes as usual after discarding a log tail that it may have acknowledged.
    TailForgotten,
    /// An election after a closed link does not wait until the old leader stops serving reads.
    ElectionAtOnce,
    /// The winner of such an election does not wait for the old leader's ownership to end.
    OverlapIgnored,
    /// A sleeping leader does not wake when its lease runs out.
    LeaderOversleeps,
}

impl Defect {
    /// All defects.
    pub const ALL: &'static [Defect] = &[
        Defect::TailForgotten,
        Defect::ElectionAtOnce,
        Defect::OverlapIgnored,
        Defect::LeaderOversleeps,
    ];

    /// Returns the command-line name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Defect::TailForgotten => "tail-forgotten",
            Defect::ElectionAtOnce => "election-at-once",
            Defect::OverlapIgnored => "overlap-ignored",
            Defect::LeaderOversleeps => "leader-oversleeps",
        }
    }

    /// Returns the faults that expose the defect.
    pub(super) fn needs(self) -> &'static [Fault] {
        match self {
            Defect::TailForgotten => &[Fault::DamageTail],
            Defect::ElectionAtOnce | Defect::OverlapIgnored => &[Fault::Break; 8],
            Defect::LeaderOversleeps => &[
                Fault::Lull,
                Fault::Lull,
                Fault::Lull,
                Fault::Freeze,
                Fault::Freeze,
                Fault::Freeze,
            ],
        }
    }
}

/// Plants a defect on this thread, or removes it.
#[cfg(feature = "planted")]
pub(super) fn plant_defect(defect: Option<Defect>) {
    use duractor_journal::planted::{Defect as Inside, plant_defect};
    plant_defect(defect.map(|defect| match defect {
        Defect::TailForgotten => Inside::TailForgotten,
        Defect::ElectionAtOnce => Inside::ElectionAtOnce,
        Defect::OverlapIgnored => Inside::OverlapIgnored,
        Defect::LeaderOversleeps => Inside::LeaderOversleeps,
    }));
}

#[cfg(not(feature = "planted"))]
pub(super) fn plant_defect(_defect: Option<Defect>) {}
