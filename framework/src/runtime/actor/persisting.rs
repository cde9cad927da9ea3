//! The interface between the state machine and the journal: submits batches, processes commits, and
//! releases the replies that waited for them.
//!
//! Called from [`running`](super::running). Work that follows a reply is in
//! [`after`](super::post_commit).

use std::sync::{Arc, atomic::Ordering::Relaxed};

use duractor_journal::{AppendBatch, Appended, JournalError, Seq};

use super::{End, Incarnation};
use crate::{
    entity::state_machine::{
        PendingBatch,
        pipeline::{PendingReply, Released},
    },
    runtime::mailbox::{Mailbox, Notice},
};

/// The journal's response to an incarnation's batch.
struct Outcome {
    mailbox: Arc<Mailbox>,
    generation: u32,
    last: Seq,
    /// The batch, if its entity is being watched.
    copy: Option<Box<AppendBatch>>,
    result: Result<Appended, JournalError>,
}

impl Outcome {
    /// Passes the outcome to its entity. This runs on the application's runtime.
    fn deliver(mut self) {
        if !self.complete() {
            let Self { mailbox, generation, last, copy, result } = self;
            mailbox.kind.shared.feeds.written(&mailbox.id, copy.zip(result.as_ref().ok().copied()));
            mailbox.notice(generation, Notice::Batch { last, result: result.map(drop) });
        }
    }

    /// Sends the reply without an actor, if the entity has nothing else to do.
    fn complete(&mut self) -> bool {
        if self.result.is_err() && planted!(ReplyAfterRejection) {
            return self.mailbox.commit((self.generation, self.last), || ());
        }
        let Self { mailbox, generation, last, copy, result: Ok(appended) } = self else {
            return false;
        };
        let written =
            || mailbox.kind.shared.feeds.written(&mailbox.id, copy.take().zip(Some(*appended)));
        mailbox.commit((*generation, *last), written)
    }
}

impl Incarnation {
    /// Builds the journal batch under this incarnation's epoch.
    pub(super) fn batch(&mut self, draft: PendingBatch) -> AppendBatch {
        let PendingBatch { expected, timestamp, request, events, .. } = draft;
        if let Some(core) = &mut self.core {
            core.latest_time = core.latest_time.max(timestamp);
        }
        AppendBatch {
            entity: self.mailbox.id.clone(),
            epoch: self.ownership_epoch.epoch,
            expected_seq: expected,
            timestamp,
            request,
            events,
        }
    }

    /// Submits a batch to the journal, first registering the entity in the wakeup index if
    /// necessary.
    pub(super) fn submit(&mut self, draft: PendingBatch) {
        if self.background_work.may_write(draft.due) {
            self.write(draft)
        } else {
            self.park_batch(draft)
        }
    }

    pub(super) fn write(&mut self, draft: PendingBatch) {
        // A permanent owner has no replicas to wait for.
        let early = draft.early && !self.ownership_epoch.permanent;
        let last = draft.last;
        let batch = self.batch(draft);
        let plain = self.core.as_mut().and_then(|core| core.pipeline().plain_write());
        let is_remote =
            plain.and_then(|it| it.envelope.as_ref()).is_some_and(|it| it.has_encoded_reply());
        let shared = &self.mailbox.kind.shared;
        let (mailbox, generation) = (self.mailbox.clone(), self.generation);
        let copy = shared.feeds.copy(&batch);
        let (admitted, refusal) = match shared.write_gate.admit(self.mailbox.shard()) {
            Ok(admitted) => (Some(admitted), None),
            Err(error) => (None, Some(error)),
        };
        let done = move |result: Result<Appended, _>| {
            drop(admitted);
            let mut outcome = Outcome { mailbox, generation, last, copy, result };
            // The application's runtime has nothing to do for a caller on another node.
            if !(is_remote && outcome.complete()) {
                outcome.mailbox.kind.shared.commits.clone().pass(Box::new(|| outcome.deliver()));
            }
        };
        if let Some(error) = refusal {
            return done(Err(error));
        }
        if early {
            let mailbox = self.mailbox.clone();
            let on_disk = move || mailbox.notice(generation, Notice::OnDisk { last });
            return shared.journal.submit_early(batch, Box::new(on_disk), Box::new(done));
        }
        shared.journal.submit(batch, Box::new(done));
    }

    /// Processes notices from the journal and from background tasks.
    pub(super) fn resolve(&mut self, notices: Vec<Notice>) {
        let mut passivates = false;
        for notice in notices {
            let Some(core) = &mut self.core else { return };
            match notice {
                Notice::Batch { last, result } => {
                    if let Err(error) = &result {
                        self.mailbox.kind.shared.on_journal_error(error);
                    }
                    let overtakes = result.is_ok() && planted!(ReplyOvertakes);
                    if let Some(envelope) =
                        overtakes.then(|| core.pipeline().take_early(last)).flatten()
                    {
                        self.mailbox.finish(envelope);
                    }
                    core.resolve(last, result);
                }
                Notice::OnDisk { last } => {
                    if let Some(envelope) = core.pipeline().take_early(last) {
                        self.reset_failures();
                        self.mailbox.finish(envelope);
                    }
                }
                Notice::Confirmed { round, result } => core.pipeline().confirmed(round, result),
                Notice::Entered(result) => self.entered(result),
                Notice::WorkItem(work_item, done) => self.work_item_done(work_item, done),
                Notice::Settled(settled) => self.settled(settled),
                Notice::Erased if matches!(self.end, End::Deposed | End::Crash(_)) => {}
                Notice::Erased => self.end = End::Erased,
                Notice::Passivate => passivates = true,
                Notice::Timer => self.fire_timers(),
                Notice::LookedUp => core.end_lookup(),
                Notice::Saved => self.snapshot_saved(),
            }
        }
        // This goes last, because it would discard the remaining notices.
        if passivates {
            self.passivate();
        }
    }

    /// See [`Resident::commit`](crate::runtime::mailbox::Resident::commit).
    pub(super) fn complete_write(&mut self, last: Seq) -> bool {
        self.core.iter_mut().for_each(|core| core.resolve(last, Ok(())));
        self.release();
        let (mailbox, shared) = (&self.mailbox, &self.mailbox.kind.shared);
        let goes_on =
            self.is_owner() && shared.status.check_open().is_ok() && !mailbox.is_suspending();
        let is_idle = goes_on && self.is_idle() && self.watch.is_none();
        if is_idle {
            self.leave_shard();
        }
        is_idle
    }

    /// Sends the replies that are ready.
    pub(super) fn release(&mut self) {
        while let Some(core) = &mut self.core
            && let Some(Released { held, error }) = core.release(&self.mailbox.kind.rules)
        {
            let PendingReply { until, envelope, mut after, passivate, snapshot, .. } = held;
            let passivate = passivate && error.is_none();
            self.resolve_timers(std::mem::take(&mut after.timers), error.is_none());
            // The state after a rejected batch never existed.
            let snapshot = snapshot.filter(|_| error.is_none());
            match (envelope, error) {
                (Some(envelope), Some(error)) => self.mailbox.reject(envelope, error),
                (Some(envelope), None) => {
                    self.reset_failures();
                    let command = envelope.name();
                    self.mailbox.finish(envelope);
                    self.after(after, until, Some(command));
                }
                (None, Some(_)) => {}
                (None, None) => self.after(after, until, None),
            }
            if let Some(image) = snapshot {
                self.save(image, until);
            }
            if passivate && matches!(self.end, End::No) {
                self.end = End::Passivate;
            }
        }
    }

    fn reset_failures(&mut self) {
        if std::mem::take(&mut self.unproven) {
            self.mailbox.failures.store(0, Relaxed);
        }
    }
}
