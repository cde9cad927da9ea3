//! The end of an incarnation, and the handling of its queued commands.

use std::{
    collections::VecDeque,
    mem,
    sync::{
        Arc,
        atomic::Ordering::{Relaxed, SeqCst},
    },
};

use tokio::time::Instant;

use super::{Inner, Mailbox, Notice, Phase};
use crate::entity::{erased_effect::BoxEnvelope, error::AskError};

/// Transitions that the actor makes before it stops.
impl Mailbox {
    /// Returns whether a command or other work is in progress.
    pub(crate) fn is_busy(&self) -> bool {
        self.load.load(Relaxed) > 0 || self.tasks() > 0
    }

    /// Removes the mailbox if there is no work at all. Called by the actor, which stops if this
    /// returns true.
    pub(crate) fn vacate_if_idle(self: &Arc<Self>) -> bool {
        let mut inner = self.lock();
        if self.is_busy() || !inner.notices.is_empty() {
            return false;
        }
        self.unregister(&mut inner);
        true
    }

    /// Removes the mailbox if no command is queued. Called by the actor, which stops if this
    /// returns true.
    pub(crate) fn vacate_if_empty(self: &Arc<Self>) -> bool {
        let mut inner = self.lock();
        if !inner.queue.is_empty() || !inner.notices.is_empty() {
            return false;
        }
        self.unregister(&mut inner);
        true
    }

    /// Ends the incarnation now. If commands are queued, the next incarnation starts immediately.
    pub(crate) fn vacate(self: &Arc<Self>) {
        self.start_or_unregister(&mut self.lock());
    }

    pub(super) fn start_or_unregister(self: &Arc<Self>, inner: &mut Inner) {
        if inner.queue.is_empty() { self.unregister(inner) } else { self.start(inner) }
    }

    /// Quarantines the entity, whose stored events do not produce a state, and rejects all of its
    /// commands.
    pub(crate) fn quarantine(&self, reason: &str) {
        let reason: Arc<str> = reason.into();
        let shared = &self.kind.shared;
        let guard = shared.observed.quarantine(&self.id, &reason, shared.env.clock.now());
        let queue = {
            let mut inner = self.lock();
            inner.phase = Phase::Quarantined(guard);
            mem::take(&mut inner.queue)
        };
        for envelope in queue {
            let (entity, reason) = (self.id.clone(), reason.clone());
            self.reject(envelope, AskError::Quarantined { entity, reason });
        }
        self.working.store(true, SeqCst);
        // A watcher may be waiting for an event that can no longer come.
        shared.feeds.written(&self.id, None);
        self.deactivated();
    }

    /// Ends the incarnation because its ownership epoch has ended. Queued commands are rejected, or
    /// passed to the next incarnation if this node owns the shard again.
    pub(crate) fn vacate_deposed(self: &Arc<Self>) {
        let mut inner = self.lock();
        let owned = self.check_owned();
        let rejected = if owned.is_err() { inner.return_queue() } else { VecDeque::new() };
        self.start_or_unregister(&mut inner);
        drop(inner);
        if let Err(error) = owned {
            self.reject_all(rejected, &error);
        }
    }

    /// Removes the mailbox and rejects all queued commands, because recovery could not start in
    /// time. Returns whether one of them was a wakeup.
    pub(crate) fn vacate_rejecting(self: &Arc<Self>, error: &AskError) -> bool {
        let mut inner = self.lock();
        let rejected = inner.return_queue();
        self.unregister(&mut inner);
        drop(inner);
        let was_woken = rejected.iter().any(|envelope| envelope.is_wake());
        self.reject_all(rejected, error);
        was_woken
    }

    /// Returns whether the caller of any queued command will still be waiting at that time. A
    /// `tell` waits without limit.
    pub(crate) fn is_awaited_after(&self, time: Instant) -> bool {
        let waits = |envelope: &BoxEnvelope| {
            let options = envelope.options();
            options.is_tell() || options.deadline.is_some_and(|deadline| deadline > time)
        };
        self.lock().queue.iter().any(waits)
    }

    /// Rejects the expired commands. If the entity is blocked for a long time, they would otherwise
    /// use up the capacity of its mailbox and of the node.
    pub(crate) fn reject_expired(&self) {
        let now = Instant::now();
        let is_expired = |envelope: &BoxEnvelope| envelope.options().is_expired(now);
        let mut inner = self.lock();
        let (expired, left) = mem::take(&mut inner.queue).into_iter().partition(is_expired);
        inner.queue = left;
        drop(inner);
        self.reject_all(expired, &AskError::Expired { entity: self.id.clone() });
    }

    /// Rejects all queued commands.
    pub(crate) fn reject_queued(&self, error: &AskError) {
        let rejected = mem::take(&mut self.lock().queue);
        self.reject_all(rejected, error);
    }

    pub(super) fn reject_all(&self, envelopes: VecDeque<BoxEnvelope>, error: &AskError) {
        for envelope in envelopes {
            self.reject(envelope, error.clone());
        }
    }

    pub(super) fn unregister(self: &Arc<Self>, inner: &mut Inner) {
        if inner.suspend_if_requested() {
            return;
        }
        self.discard(inner);
        self.deactivated();
    }

    fn deactivated(&self) {
        self.kind.idle().remove(self);
        self.kind.active.fetch_sub(1, Relaxed);
        self.kind.shared.status.leave();
    }
}

/// Transitions triggered from outside the actor.
impl Mailbox {
    /// Records that this generation's actor died. Returns whether to start another after a delay.
    pub(crate) fn died(self: &Arc<Self>, generation: u32) -> bool {
        let mut inner = self.lock();
        let alive = matches!(inner.phase, Phase::Starting | Phase::Active(_) | Phase::Resuming);
        if !alive || inner.generation != generation {
            return false;
        }
        inner.phase = Phase::Restarting;
        true
    }

    /// Restarts the entity after its backoff.
    pub(crate) fn restart(self: &Arc<Self>) {
        self.reject_expired();
        let mut inner = self.lock();
        if matches!(inner.phase, Phase::Restarting) {
            self.start_or_unregister(&mut inner);
        }
    }

    /// Fails if the entity is quarantined.
    pub(crate) fn check_not_quarantined(&self) -> Result<(), AskError> {
        let Phase::Quarantined(quarantine) = &self.lock().phase else { return Ok(()) };
        Err(AskError::Quarantined { entity: self.id.clone(), reason: quarantine.reason.clone() })
    }

    /// Clears a quarantine. Returns false if the entity was not quarantined.
    pub(crate) fn release(self: &Arc<Self>) -> bool {
        let mut inner = self.lock();
        let quarantined = matches!(inner.phase, Phase::Quarantined(_));
        if quarantined {
            self.discard(&mut inner);
        }
        quarantined
    }

    /// Ends the incarnation or the quarantine of an entity that was erased. Returns whether an actor
    /// still has its state.
    pub(crate) fn erased(self: &Arc<Self>) -> bool {
        self.release();
        let mut inner = self.lock();
        inner.notices.push(Notice::Erased);
        inner.wake();
        inner.phase.has_state()
    }

    /// Handles a change of the shard's owner or epoch. The actor works out the consequences itself.
    /// See [`stop_working`](crate::runtime::node_context::DynRegistry::stop_working) for `reject`.
    pub(crate) fn evict(self: &Arc<Self>, reject: Option<&AskError>) {
        if self.is_hibernated_as_owner() || self.drop_if_hibernated() {
            return;
        }
        let mut inner = self.lock();
        let rejected = if reject.is_some() { mem::take(&mut inner.queue) } else { VecDeque::new() };
        // Failures under the previous owner say nothing about the next.
        self.failures.store(0, Relaxed);
        match inner.phase {
            Phase::Restarting if inner.queue.is_empty() => self.unregister(&mut inner),
            // Another owner may have repaired the entity.
            Phase::Quarantined(_) => self.discard(&mut inner),
            _ => inner.wake(),
        }
        drop(inner);
        if planted!(BufferDropped) {
            return;
        }
        if let Some(error) = reject {
            self.reject_all(rejected, error);
        }
    }

    /// Asks the actor to finish and stop, because the node accepts no more commands. Queued
    /// commands are rejected if `reject` is set or there is no actor to handle them.
    pub(crate) fn close(self: &Arc<Self>, reject: bool) {
        if self.drop_if_hibernated() {
            return;
        }
        let mut inner = self.lock();
        let restarting = matches!(inner.phase, Phase::Restarting);
        let rejected =
            if reject || restarting { mem::take(&mut inner.queue) } else { VecDeque::new() };
        match inner.phase {
            Phase::Restarting => self.unregister(&mut inner),
            Phase::Quarantined(_) => self.discard(&mut inner),
            _ => inner.wake(),
        }
        drop(inner);
        let error = self.kind.shared.status.closed_error().unwrap_or(AskError::ShuttingDown);
        self.reject_all(rejected, &error);
    }
}

impl Inner {
    /// Takes the queued commands, which are rejected after the lock is released. The next
    /// incarnation must not handle their senders' later commands in the meantime.
    fn return_queue(&mut self) -> VecDeque<BoxEnvelope> {
        self.queue.iter().for_each(|envelope| envelope.options().note_return());
        mem::take(&mut self.queue)
    }
}
