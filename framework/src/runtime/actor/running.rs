//! The command loop, which handles commands in order while the pipeline has capacity.
//!
//! Previous phase: [`replay`](super::replay). It alternates with [`persisting`](super::persisting),
//! which submits batches and reports their outcomes. Next phase: [`stopping`](super::stopping).

use std::time::Duration;

use duractor_journal::{RequestId, Timestamp};
use ractor::ActorProcessingErr;
use tokio::time::Instant;

use super::{End, Incarnation, spans};
use crate::{
    entity::{
        erased_effect::{BoxEnvelope, Ticket},
        error::AskError,
        metadata::Metadata,
        state_machine::Decision,
    },
    runtime::{
        mailbox::{Admission, Turn, Work},
        watchdog::Activity,
    },
};

/// The maximum number of steps, and the time slice for starting them, before the actor yields.
const BURST: usize = 64;
const TIME_SLICE: Duration = Duration::from_millis(1);

impl Incarnation {
    pub(super) fn process_mailbox(&mut self) -> Result<Turn, ActorProcessingErr> {
        if self.core.is_none() {
            return Ok(Turn::Ended);
        }
        let shared = self.mailbox.kind.shared.clone();
        let now = Instant::now();
        let wall = shared.env.clock.now();
        self.enter_shard();
        for _ in 0..BURST {
            self.check_ownership();
            match self.next_work() {
                Work::Notices(notices) => self.resolve(notices),
                Work::Command(envelope) => {
                    let Some(envelope) = self.command_of(envelope) else { continue };
                    let Some(envelope) = self.search_for(envelope) else {
                        self.release();
                        if self.search.is_none() {
                            continue;
                        }
                        self.confirm_reads();
                        return Ok(Turn::Searching);
                    };
                    if envelope.is_use() {
                        self.mailbox.usage.touch(shared.time.millis(now));
                    }
                    let wake = envelope.is_wake();
                    self.command(envelope, now, wall);
                    if wake {
                        // The wakeup itself counts as in flight until its reply is released.
                        self.release();
                        self.woken();
                    }
                }
                // Check once more, because the mailbox does not wake an actor that is already
                // awake.
                Work::Nothing if self.check_ownership() => {}
                Work::Nothing => {
                    self.confirm_reads();
                    self.on_idle()?;
                    return Ok(if self.can_roll_back() {
                        Turn::Failed
                    } else {
                        self.waiting_turn()
                    });
                }
            }
            self.release();
            if self.core.is_none() {
                return Ok(Turn::Ended);
            }
            // Handlers may be slow, and `now` is used to detect expired commands.
            if now.elapsed() >= TIME_SLICE {
                break;
            }
        }
        self.confirm_reads();
        Ok(Turn::Unfinished)
    }

    /// Returns the next piece of work. The commands that have waited for a call or a lookup are
    /// older than those in the mailbox.
    fn next_work(&mut self) -> Work {
        let admission = self.admission();
        match self.searched.take() {
            Some(command) if admission == Admission::Nothing && !command.is_step() => {
                self.mailbox.put_back([command].into_iter());
            }
            Some(command) if admission == Admission::Nothing => {
                self.mailbox.reject(
                    command,
                    AskError::unavailable(self.mailbox.shard(), "the entity is restarting"),
                );
            }
            Some(command) => return Work::Command(command),
            None => {}
        }
        let may_begin = admission == Admission::All && !self.mailbox.is_suspending();
        let deferred = self.core.as_mut().filter(|_| may_begin).and_then(|it| it.next_deferred());
        deferred.map_or_else(|| self.mailbox.next(admission), Work::Command)
    }

    fn waiting_turn(&mut self) -> Turn {
        if matches!(self.end, End::No)
            && self.core.as_mut().is_some_and(|core| core.pipeline().plain_write().is_some())
        {
            return Turn::Committing;
        }
        match self.core {
            None => Turn::Ended,
            // The guard is released only when the incarnation is idle.
            Some(_) if self.is_idle() && self.ownership_guard.is_none() && self.watch.is_none() => {
                Turn::Idle
            }
            Some(_) => Turn::Waiting,
        }
    }

    fn command(&mut self, envelope: BoxEnvelope, now: Instant, wall: Timestamp) {
        let Some(core) = &mut self.core else { return };
        let expired = || AskError::Expired { entity: self.mailbox.id.clone() };
        for stashed in core.take_expired(now) {
            self.mailbox.reject(stashed, expired());
        }
        if envelope.options().is_expired(now) {
            return self.mailbox.reject(envelope, expired());
        }
        if envelope.options().is_revoked() {
            return self.mailbox.reject(envelope, Ticket::out_of_order(self.mailbox.shard()));
        }
        if let Some(error) = self.mailbox.unreported_failure(&envelope, now) {
            return core.reject_when_confirmed(envelope, error);
        }
        let reminder = self.background_work.awaited_reminder(&envelope);
        core.set_tasks(self.mailbox.tasks());
        core.set_backpressure(self.mailbox.kind.shared.journal.shortage(self.mailbox.shard()));
        if envelope.options().lease_read {
            core.set_lease(self.mailbox.kind.shared.journal.has_lease(self.mailbox.shard()));
        }
        let (name, options) = (envelope.handler_name(), envelope.options());
        let deadline = options.deadline.filter(|_| options.origin().is_none());
        // The span adds the command to everything logged while it is handled. Nothing is formatted
        // if the span is disabled.
        let span = tracing::debug_span!(
            target: "duractor::command",
            "command",
            entity = %self.mailbox.id,
            command = envelope.name(),
            request = envelope.options().request_id.as_ref().map(RequestId::as_str),
        );
        let mut traced = None;
        let has_metadata = !envelope.options().metadata.is_empty();
        if has_metadata {
            let tracer = self.mailbox.kind.shared.tracer.as_ref();
            let begun =
                tracer.and_then(|it| spans::command(&**it, &self.mailbox.id, &*envelope, &span));
            let (span, metadata) = begun.unzip();
            core.set_metadata(metadata.unwrap_or_else(|| envelope.options().metadata.clone()));
            traced = span;
        }
        // Side effects and lookups continue the trace of the innermost span.
        let inner = traced.as_ref().unwrap_or(&span);
        let (decision, unstashed) = span.in_scope(|| {
            tracing::debug!(target: "duractor::command", "handling");
            let _watched = self.mailbox.watched(Activity::Command(name));
            inner.in_scope(|| core.command(&self.mailbox.kind.rules, wall, envelope))
        });
        if has_metadata {
            core.set_metadata(Metadata::new());
        }
        if let (Some(span), Decision::Held | Decision::Submit(_)) = (&traced, &decision) {
            core.pipeline().keep_open(span.clone());
        }
        if !unstashed.is_empty() {
            self.mailbox.put_back(unstashed.into_iter());
        }
        let is_step = core.is_held() || self.watch.is_some();
        if let Some(lookup) = core.take_lookup() {
            inner.in_scope(|| self.look_up(lookup, name, deadline));
        }
        match decision {
            Decision::Held => {}
            Decision::Submit(draft) => self.submit(draft),
            Decision::Considered(offer) => self.offer(offer),
            Decision::Crashed(envelope, reason) => self.crashed(envelope, reason),
        }
        if let Some(id) = reminder {
            self.reminder_handled(id);
        }
        if is_step {
            self.watch(false);
        }
    }
}
