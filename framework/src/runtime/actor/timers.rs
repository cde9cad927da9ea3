//! Running an entity's [timers](crate::entity::state_machine::timers): waiting for the next one,
//! queueing those that are due, and ending them or passing them to the next incarnation.

use tokio::time::{Instant, sleep_until};

use super::{End, Incarnation};
use crate::{
    entity::{
        erased_effect::{BoxEnvelope, Options, TimerChange, TimerId},
        state_machine::timers::Timers,
    },
    runtime::{
        mailbox::{Notice, SuspendedTimers},
        system_commands::{self, SystemCommand},
    },
    support::task::{AbortOnDrop, spawn},
};

/// The task that notifies the incarnation no later than its next timer is due.
pub(super) struct Alarm {
    due: Instant,
    _task: AbortOnDrop,
}

/// A timer's place in the mailbox. The timer's command replaces it when its turn comes.
struct Fired(TimerId);

impl SystemCommand for Fired {
    type Reply = ();
    const NAME: &'static str = "(timer)";
    const IS_ACCEPTED_WORK: bool = true;

    fn fired_timer(&self) -> Option<TimerId> {
        Some(self.0)
    }

    fn reply(self) -> Option<()> {
        Some(())
    }
}

impl Incarnation {
    fn timers(&mut self) -> Option<&mut Timers> {
        self.core.as_mut()?.timers.as_deref_mut()
    }

    /// Applies the timer changes of a command that was committed, or discards them if it failed.
    pub(super) fn resolve_timers(&mut self, changes: Vec<TimerChange>, is_committed: bool) {
        let Some(timers) = self.timers().filter(|_| !changes.is_empty()) else { return };
        let now = Instant::now();
        changes.into_iter().for_each(|change| timers.resolve(change, is_committed, now));
        self.set_alarm();
    }

    fn set_alarm(&mut self) {
        let Some(due) = self.timers().and_then(|timers| timers.next_due()) else {
            self.alarm = None;
            return;
        };
        if self.alarm.as_ref().is_some_and(|alarm| alarm.due <= due) {
            return;
        }
        let (mailbox, generation) = (self.mailbox.clone(), self.generation);
        let task = spawn(Box::pin(async move {
            sleep_until(due).await;
            mailbox.notice(generation, Notice::Timer);
        }));
        self.alarm = Some(Box::new(Alarm { due, _task: AbortOnDrop::new(&task) }));
    }

    /// Queues the timers that are due.
    pub(super) fn fire_timers(&mut self) {
        self.alarm = None;
        if matches!(self.end, End::Deposed) {
            return;
        }
        let now = Instant::now();
        while let Some(id) = self.timers().and_then(|timers| timers.pop_due(now)) {
            self.queue_timer(id);
        }
        self.set_alarm();
    }

    fn queue_timer(&mut self, id: TimerId) {
        let fired = system_commands::envelope(Fired(id), Options::default(), None);
        if let Err(rejected) = self.mailbox.kind.offer(&self.mailbox.id, fired)
            && let Some(command) = self.timers().and_then(|timers| timers.take(id))
        {
            let (entity, command, error) = (&self.mailbox.id, command.name(), rejected.error);
            tracing::warn!(%entity, command, %error, "a timer's command was rejected");
        }
    }

    /// Returns the command to handle for an entry of the mailbox, or `None` for a timer that was
    /// cancelled while it waited there or that must wait longer.
    pub(super) fn command_of(&mut self, envelope: BoxEnvelope) -> Option<BoxEnvelope> {
        let Some(id) = envelope.fired_timer() else { return Some(envelope) };
        // The command that the entity waits for may still cancel the timer.
        if let Some(core) = self.core.as_mut().filter(|core| core.must_defer(&*envelope)) {
            core.defer(&self.mailbox.kind.rules, envelope);
            return None;
        }
        // Both are accepted work, so the mailbox's counts hold for either.
        let command = self.timers().and_then(|timers| timers.take(id));
        if command.is_none() {
            self.mailbox.finish(envelope);
        }
        command
    }

    /// Ends the timers with the incarnation, or passes them on if it is only being suspended.
    pub(super) fn end_timers(&mut self, is_suspended: bool) {
        let Some(core) = &mut self.core else { return };
        let Some(timers) = core.timers.take() else { return };
        if !is_suspended || timers.is_empty() {
            return self.mailbox.discard_fired_timers();
        }
        let (epoch, seq) = (self.ownership_epoch.epoch, core.seq());
        self.mailbox.keep_timers(SuspendedTimers { timers, epoch, seq });
        // No timer has this number. The entry only makes the next incarnation start.
        self.queue_timer(TimerId { due: Instant::now(), number: 0 });
    }

    /// Takes over the timers from before a suspension, unless another owner or a deletion may have
    /// cancelled them.
    pub(super) fn resume_timers(&mut self) {
        if let (Some(core), Some(kept)) = (&mut self.core, self.mailbox.take_timers())
            && kept.epoch == self.ownership_epoch.epoch
            && core.meta().last_deletion().is_none_or(|deletion| deletion.at <= kept.seq)
        {
            core.timers = Some(kept.timers);
            self.set_alarm();
        }
    }
}
