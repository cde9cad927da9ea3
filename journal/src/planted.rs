//! Deliberate bugs in the log, used to check that tests detect them. A bug affects only the thread
//! that plants it.

use std::cell::Cell;

/// A deliberate bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Planted {
    /// Data that fails verification is truncated as a torn tail, regardless of what follows it.
    CutAtDamage,
    /// Checksums cover neither the file nor the offset within it.
    UnboundFrames,
    /// The remains of a torn tail are kept, and any data that verifies is treated as part of the
    /// log.
    LeftoverTail,
    /// A writer's epoch is not checked when its batch is applied.
    EpochUnchecked,
    /// The expected sequence number is not checked when a batch is applied.
    SeqUnchecked,
    /// An atomic append writes its valid batches even if others fail.
    TogetherApart,
    /// A duplicate request is treated as a new write.
    DedupForgotten,
    /// Writes are acknowledged without an fsync.
    AckBeforeFsync,
    /// A vote is granted before it is durable.
    VoteNotSynced,
    /// A restarted replica votes immediately, ignoring the lease it granted a leader before the
    /// restart.
    PromiseForgotten,
    /// Leader reads check neither the lease nor a quorum.
    StaleLeaderRead,
    /// A restarted leader resumes leadership in its old term.
    LeaderRestore,
    /// The sender ends a checkpoint after its first chunk.
    HalfCheckpoint,
    /// Entries released for purging are treated as deleted when their segment is sealed.
    PurgeRetained,
}

thread_local! {
    static PLANTED: Cell<Option<Planted>> = const { Cell::new(None) };
}

/// Plants a bug on this thread, or removes it if `bug` is `None`.
pub fn plant(bug: Option<Planted>) {
    PLANTED.set(bug);
}

pub(crate) fn is(bug: Planted) -> bool {
    PLANTED.get() == Some(bug)
}

/// A further deliberate bug. [`Planted`] is exhaustive, so new bugs are added here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Defect {
    /// A discarded tail of the log is assumed never to have been acknowledged.
    TailForgotten,
    /// An early election does not wait until the old leader has stopped serving reads.
    ElectionAtOnce,
    /// The winner of an early election reports no overlap with the old leader.
    OverlapIgnored,
    /// A sleeping leader does not wake when its lease runs out.
    LeaderOversleeps,
}

thread_local! {
    static DEFECT: Cell<Option<Defect>> = const { Cell::new(None) };
}

/// Plants a defect on this thread, or removes it if `defect` is `None`.
pub fn plant_defect(defect: Option<Defect>) {
    DEFECT.set(defect);
}

pub(crate) fn has(defect: Defect) -> bool {
    DEFECT.get() == Some(defect)
}

/// A deliberate bug in the scrub.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scrub {
    /// The index of a sealed file is not verified.
    SkipsIndex,
    /// A digest reflects deletions that were applied after its cut.
    IgnoresCut,
}

thread_local! {
    static IN_SCRUB: Cell<Option<Scrub>> = const { Cell::new(None) };
}

/// Plants a bug in the scrub on this thread, or removes it if `bug` is `None`.
pub fn plant_in_scrub(bug: Option<Scrub>) {
    IN_SCRUB.set(bug);
}

pub(crate) fn is_in_scrub(bug: Scrub) -> bool {
    IN_SCRUB.get() == Some(bug)
}
