//! The pipeline of replies that wait for commits, in command order.

use std::{collections::VecDeque, mem};

use bytes::Bytes;
use duractor_journal::{CommitStatus, JournalError, Seq};
use tracing::Span;

use crate::entity::{
    erased_effect::{BoxEnvelope, PostCommit},
    error::AskError,
};

/// The queue capacity that an idle entity retains.
const IDLE_CAPACITY: usize = 1;

/// A handled command whose reply has not been sent yet.
pub(crate) struct PendingReply {
    /// The reply waits until all events up to this one are committed.
    pub(crate) until: Seq,
    pub(crate) what: ReplyKind,
    /// `None` for a stashed command. The rest of its effect still waits in the pipeline.
    pub(crate) envelope: Option<BoxEnvelope>,
    pub(crate) after: PostCommit,
    pub(crate) passivate: bool,
    /// The state at `until`, to be saved once that event is committed.
    pub(crate) snapshot: Option<Bytes>,
    /// The span of a traced command, which ends with this entry.
    pub(crate) span: Option<Box<Span>>,
}

/// What a command did, and therefore what its reply waits for.
#[derive(Debug)]
pub(crate) enum ReplyKind {
    /// The command read state that may be uncommitted.
    Read,
    /// Like `Read`, but the caller does not require confirmation that the state is current.
    LeaseRead,
    /// The command read state that this node could not confirm to be current.
    Unconfirmed(JournalError),
    /// The command duplicates a request whose events may be uncommitted.
    Repeat,
    /// The command submitted a batch of this many bytes.
    Write(usize),
    /// The batch was committed or rejected.
    Written(Result<(), JournalError>),
}

/// A reply that is ready to send. `error`, if set, replaces the computed reply.
pub(crate) struct Released {
    pub(crate) held: PendingReply,
    pub(crate) error: Option<AskError>,
}

/// All commands that have been handled but not yet replied to.
#[derive(Default)]
pub(crate) struct Pipeline {
    entries: VecDeque<PendingReply>,
    batches: usize,
    bytes: usize,
    /// The first rejection. Nothing after it can be committed.
    failed: Option<JournalError>,
    /// The number of replies released, which is also the position of the first entry.
    popped: u64,
    /// Reads at positions below this are confirmed. `u64::MAX` if reads never need confirmation.
    confirmed: u64,
    /// The requested confirmation rounds, each with the number of replies that it covers.
    asked: VecDeque<(u64, u64)>,
    /// Whether some reads are not covered by a requested confirmation.
    confirmation_needed: bool,
    /// Whether an entry passivates the entity. No command is handled behind it.
    has_passivation: bool,
}

impl Pipeline {
    pub(crate) fn new() -> Self {
        Self { confirmed: u64::MAX, ..Self::default() }
    }

    /// Returns whether no replies are waiting.
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the only entry, if it is a write whose commit does nothing but release its reply.
    pub(crate) fn plain_write(&self) -> Option<&PendingReply> {
        let only = self.entries.front().filter(|_| self.entries.len() == 1)?;
        let PendingReply { what, after, passivate, snapshot, span, .. } = only;
        let is_write = matches!(what, ReplyKind::Write(_)) && self.failed.is_none();
        let has_more = *passivate || snapshot.is_some() || span.is_some() || after.has_work();
        (is_write && !has_more).then_some(only)
    }

    /// Returns whether a waiting command passivates the entity.
    pub(crate) fn has_passivation(&self) -> bool {
        self.has_passivation
    }

    /// Returns whether a waiting command has side effects or changes timers.
    pub(crate) fn has_actions(&self) -> bool {
        self.entries.iter().any(|held| !held.after.is_empty())
    }

    /// Returns the error that ends this incarnation, if any.
    pub(crate) fn failed(&self) -> Option<&JournalError> {
        self.failed.as_ref()
    }

    /// Returns whether any batch was rejected, even one behind batches that are still in flight. If
    /// so, the speculative state will never be committed.
    pub(crate) fn has_rejected_batch(&self) -> bool {
        let rejected = |held: &PendingReply| matches!(held.what, ReplyKind::Written(Err(_)));
        self.failed.is_some() || self.entries.iter().any(rejected)
    }

    /// Returns whether another batch may be in flight.
    pub(crate) fn has_capacity(&self, batches: usize, bytes: usize) -> bool {
        self.failed.is_none() && self.batches < batches && (self.batches == 0 || self.bytes < bytes)
    }

    /// Adds a reply. [`pop`](Self::pop) returns it once it has nothing left to wait for.
    pub(crate) fn push(&mut self, held: PendingReply) {
        if let ReplyKind::Write(bytes) = held.what {
            self.batches += 1;
            self.bytes += bytes;
        }
        self.confirmation_needed |=
            self.confirmed != u64::MAX && matches!(held.what, ReplyKind::Read);
        self.has_passivation |= held.passivate;
        // Most entities never have a second entry, and the first push would allocate four.
        self.entries.reserve_exact(usize::from(self.entries.is_empty()));
        self.entries.push_back(held);
    }

    /// Keeps a span open until the newest reply has been sent.
    pub(crate) fn keep_open(&mut self, span: Span) {
        if let Some(held) = self.entries.back_mut() {
            held.span = Some(Box::new(span));
        }
    }

    /// Makes all later reads wait for a confirmation of ownership.
    pub(crate) fn confirm_reads(&mut self) {
        self.confirmed = 0;
    }

    /// Returns whether a confirmation must be requested for waiting reads.
    pub(crate) fn needs_confirmation(&self) -> bool {
        self.confirmation_needed && self.failed.is_none()
    }

    /// Records the start of a confirmation round that covers all queued reads.
    pub(crate) fn asked(&mut self, round: u64) {
        self.confirmation_needed = false;
        self.asked.push_back((round, self.popped + self.entries.len() as u64));
    }

    /// Records the outcome of a confirmation round.
    pub(crate) fn confirmed(&mut self, round: u64, result: Result<(), JournalError>) {
        // A round may have been joined more than once, and the last join covers the most reads.
        let Some(&(_, covered)) = self.asked.iter().rfind(|(asked, _)| *asked == round) else {
            return;
        };
        self.asked.retain(|(asked, _)| *asked > round);
        if let Err(error) = result {
            self.reject_reads(covered, &error);
        }
        self.confirmed = self.confirmed.max(covered);
    }

    /// Marks all queued reads as confirmed.
    pub(crate) fn all_confirmed(&mut self) {
        self.confirmation_needed = false;
        self.confirmed = self.confirmed.max(self.popped + self.entries.len() as u64);
    }

    /// Rejects the reads that wait for a confirmation, because none can be requested.
    pub(crate) fn not_confirmed(&mut self, error: &JournalError) {
        self.confirmation_needed = false;
        self.reject_reads(u64::MAX, error);
    }

    fn reject_reads(&mut self, to: u64, error: &JournalError) {
        let unconfirmed = (self.popped..to).zip(&mut self.entries);
        for (_, held) in unconfirmed.filter(|(place, _)| *place >= self.confirmed) {
            if matches!(held.what, ReplyKind::Read) {
                held.what = ReplyKind::Unconfirmed(error.clone());
            }
        }
    }

    /// Fails all in-flight batches, whose outcomes will never be reported. Returns false if there
    /// are none.
    pub(crate) fn fail_in_flight(&mut self, error: &JournalError) -> bool {
        if mem::take(&mut self.batches) == 0 {
            return false;
        }
        self.bytes = 0;
        for held in &mut self.entries {
            if matches!(held.what, ReplyKind::Write(_)) {
                held.what = ReplyKind::Written(Err(error.clone()));
            }
        }
        true
    }

    /// Records the outcome of the batch that ends with `last`. A rejection may arrive before the
    /// commits of earlier batches.
    pub(crate) fn resolve(&mut self, last: Seq, result: Result<(), JournalError>) {
        // The batch's entry precedes the other entries that wait for the same sequence number.
        let at = self.entries.partition_point(|held| held.until < last);
        if let Some(held) = self.entries.get_mut(at)
            && let ReplyKind::Write(bytes) = held.what
        {
            self.batches -= 1;
            self.bytes -= bytes;
            held.what = ReplyKind::Written(result);
        }
    }

    /// Takes the reply of the uncommitted batch that ends with `last`, to be sent early. Its entry
    /// stays, so that everything else still waits for the commit.
    pub(crate) fn take_early(&mut self, last: Seq) -> Option<BoxEnvelope> {
        if self.has_rejected_batch() {
            return None;
        }
        let at = self.entries.partition_point(|held| held.until < last);
        let held = self.entries.get_mut(at).filter(|held| held.until == last)?;
        if matches!(held.what, ReplyKind::Write(_)) { held.envelope.take() } else { None }
    }

    /// Removes and returns the next reply if it is ready.
    pub(crate) fn pop(&mut self) -> Option<Released> {
        match self.entries.front()?.what {
            ReplyKind::Write(_) => return None,
            ReplyKind::Read if self.failed.is_none() && self.popped >= self.confirmed => {
                return None;
            }
            ReplyKind::Read if self.failed.is_some() => self.keep_tell_in_order()?,
            ReplyKind::Unconfirmed(_) => self.keep_tell_in_order()?,
            _ => {}
        }
        let held = self.entries.pop_front()?;
        self.popped += 1;
        self.has_passivation &= !held.passivate;
        let error = match &held.what {
            ReplyKind::Written(Err(error)) if self.failed.is_none() => {
                self.failed = Some(error.clone());
                Some(AskError::journal(error.clone()))
            }
            ReplyKind::Unconfirmed(error) if self.failed.is_none() => {
                Some(AskError::journal(error.clone()))
            }
            _ => self.failed.as_ref().map(|first| aborted(first, &held.what)),
        };
        if self.entries.is_empty() {
            self.entries.shrink_to(IDLE_CAPACITY);
        }
        Some(Released { held, error })
    }

    /// Makes a first entry that is a failed `tell` without events share the outcome of the batches
    /// around it. Its sender repeats a tell that had no effect, which must not happen after a later
    /// command may have taken effect. Returns `None` while the next batch is in flight.
    fn keep_tell_in_order(&mut self) -> Option<()> {
        let first = self.entries.front()?;
        if !first.envelope.as_ref().is_some_and(|envelope| envelope.options().is_tell()) {
            return Some(());
        }
        if let (ReplyKind::Unconfirmed(error), None) = (&first.what, &self.failed) {
            let is_batch =
                |what: &&ReplyKind| matches!(what, ReplyKind::Write(_) | ReplyKind::Written(_));
            self.failed = match self.entries.iter().map(|held| &held.what).find(is_batch) {
                // A commit proves that this node was still the owner.
                Some(ReplyKind::Written(result)) => result.clone().err(),
                Some(_) => return None,
                None => Some(error.clone()),
            };
        }
        self.entries.front_mut()?.what = ReplyKind::Repeat;
        Some(())
    }

    /// Removes all remaining entries, whose outcomes will never be reported.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = PendingReply> {
        self.entries.drain(..)
    }
}

/// Returns the error for a command that follows the first rejected one.
fn aborted(first: &JournalError, what: &ReplyKind) -> AskError {
    let effect = match what {
        ReplyKind::Read | ReplyKind::LeaseRead | ReplyKind::Unconfirmed(_) => CommitStatus::None,
        ReplyKind::Repeat | ReplyKind::Write(_) => first.commit_status(),
        // A commit after a rejection violates the journal's contract, so make the weakest claim.
        ReplyKind::Written(Ok(())) => CommitStatus::Unknown,
        ReplyKind::Written(Err(error)) => error.commit_status(),
    };
    if effect == CommitStatus::None {
        // The command had no effect and the shard will soon be served again, so redirect the caller
        // or let it retry.
        match first {
            JournalError::NotLeader { .. } | JournalError::Unavailable { .. } => {
                return AskError::journal(first.clone());
            }
            JournalError::StaleEpoch { shard, .. } => {
                return AskError::NotOwner { shard: *shard, leader: None };
            }
            JournalError::OutcomeUnknown { shard, .. } => {
                return AskError::unavailable(*shard, first);
            }
            _ => {}
        }
    }
    AskError::Aborted { cause: first.to_string(), effect }
}
