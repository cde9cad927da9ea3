//! The end of an incarnation: passivation, crashes and restarts.
//!
//! Previous phase: [`running`](super::running). Whether an incarnation may stop is decided under
//! the mailbox's lock, so no command is lost: a command either keeps the incarnation alive or
//! starts the next one.

use std::{
    mem,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use duractor_journal::{JournalError, Term, buggify::buggify};
use ractor::ActorProcessingErr;
use tokio::time::{Instant, timeout};

use super::{End, Incarnation};
use crate::{
    entity::{
        error::{AskError, is_batch_rejected},
        settings::EntitySettings,
    },
    runtime::mailbox::Mailbox,
    support::task::{Backoff, spawn},
};

/// How long an entity that the journal rejected waits for this node to learn of the ownership
/// change. A leadership transfer takes 10 to 110 ms, and leadership may stay on this node.
const OWNERSHIP_NOTICE_TIMEOUT: Duration = Duration::from_millis(50);

impl Incarnation {
    /// Handles an empty mailbox. If the incarnation is due to end, it does so once nothing is in
    /// flight.
    pub(super) fn on_idle(&mut self) -> Result<(), ActorProcessingErr> {
        let Some(core) = &mut self.core else { return Ok(()) };
        // A tentative transaction batch may be about to reach the journal, so wait for its outcome
        // before ending.
        if !core.pipeline().is_empty() || core.is_considering() {
            return Ok(());
        }
        if let (Some(error), false) = (core.pipeline().failed(), matches!(self.end, End::Deposed)) {
            if is_about_shard(error) {
                // The entity is not at fault, so its restart backoff does not grow.
                self.mailbox.failures.store(0, Relaxed);
            }
            let may_continue = matches!(self.end, End::No | End::Rollback { .. });
            self.end = match error {
                // The node is about to learn of the change. Until then, the next incarnation would
                // get the same error.
                JournalError::NotLeader { .. } | JournalError::StaleEpoch { .. } => End::Deposed,
                error if may_continue && is_batch_rejected(error) => {
                    End::Rollback { failure: error.to_string(), is_reported: false }
                }
                error => End::Crash(error.to_string()),
            };
        }
        let end = mem::replace(&mut self.end, End::No);
        let is_ending =
            !matches!(end, End::No) || (self.mailbox.is_suspending() && !core.is_held());
        if is_ending && !matches!(end, End::Rollback { .. }) {
            self.mailbox.put_back(core.take_stash().into_iter());
            self.end_timers(matches!(end, End::No));
        }
        match end {
            End::No if is_ending => {
                self.wake_if_work_pending();
                self.leave();
                self.mailbox.vacate();
            }
            End::No => {
                if let Some(error) = self.mailbox.kind.shared.status.closed_error() {
                    self.close(&error);
                } else if buggify("early_passivation") {
                    self.passivate();
                } else if self.is_idle() {
                    self.leave_shard();
                }
            }
            End::Rollback { .. } => self.end = end,
            End::Passivate => {
                self.refresh_snapshot();
                self.save_deferred_snapshot();
                self.update_wakeup_index(true);
                self.leave();
                self.mailbox.vacate();
            }
            End::Erased => {
                self.leave();
                self.mailbox.vacate();
            }
            End::Deposed => {
                // If only the journal knows of the change so far, delay the restart. The next
                // incarnation would otherwise get the same error immediately, in an endless loop.
                let notice_pending = self.is_owner() && self.mailbox.died(self.generation);
                self.leave();
                if notice_pending {
                    restart_after_ownership_notice(&self.mailbox, self.ownership_epoch.epoch);
                } else {
                    self.mailbox.vacate_deposed();
                }
            }
            End::Crash(reason) => {
                self.wake_if_work_pending();
                self.core = None;
                self.alarm = None;
                self.background_work.clear();
                self.watch = None;
                return Err(reason.into());
            }
        }
        Ok(())
    }

    /// Passivates the entity if it is idle. Triggered by the idle timeout or the limit on active
    /// entities.
    pub(super) fn passivate(&mut self) {
        let expired = self.core.as_mut().map(|core| core.take_expired(Instant::now()));
        for stashed in expired.into_iter().flatten() {
            self.mailbox.reject(stashed, AskError::Expired { entity: self.mailbox.id.clone() });
        }
        // Work that has been failing for some time can wait in the wakeup index instead. One
        // unavailable receiver must not keep all of its senders in memory. A sender whose outbox
        // overflows stays, because callers are rejected only while it is in memory.
        let overflows = self.core.as_ref().is_some_and(|core| core.is_overflowing());
        let can_wait = !overflows && self.is_only_backing_off();
        let is_idle = self.is_idle() || self.is_idle_except_background() && can_wait;
        let may_leave = self.is_owner() && is_idle && !self.mailbox.kind.settings().remember;
        if !may_leave || self.mailbox.is_busy() {
            return;
        }
        self.refresh_snapshot();
        // No snapshot is being saved any more, but the notification may not have arrived yet.
        self.save_deferred_snapshot();
        // Do this before vacating the mailbox. The next incarnation may register in the wakeup
        // index immediately, and must stay registered.
        self.update_wakeup_index(false);
        if self.mailbox.vacate_if_idle() {
            tracing::debug!(entity = %self.mailbox.id, "passivated");
            self.leave();
        } else {
            self.background_work.forget_registration();
        }
    }

    /// Returns whether the entity takes a snapshot before it leaves memory. With tiered history,
    /// the next recovery would otherwise depend on the object store.
    pub(super) fn needs_last_snapshot(&self) -> bool {
        self.core.as_ref().is_some_and(|core| core.has_outdated_snapshot())
            && self.mailbox.kind.shared.journal.tier().is_some()
    }

    fn refresh_snapshot(&mut self) {
        if let (true, Some(core)) = (self.needs_last_snapshot(), &mut self.core) {
            core.request_snapshot();
        }
    }

    /// Returns whether nothing is in flight and nothing will start by itself.
    pub(super) fn is_idle(&self) -> bool {
        !self.background_work.is_busy() && self.is_idle_except_background()
    }

    /// Like `is_idle`, but ignores background work.
    fn is_idle_except_background(&self) -> bool {
        matches!(self.end, End::No) && self.core.as_ref().is_some_and(|core| core.is_idle())
    }

    /// Stops the incarnation once its queue is empty, because the node accepts no more commands.
    fn close(&mut self, error: &AskError) {
        self.save_deferred_snapshot();
        let Some(core) = &mut self.core else { return };
        for envelope in core.take_stash() {
            self.mailbox.reject(envelope, error.clone());
        }
        if core.is_held() {
            // The decision can no longer arrive here. The next owner queries it.
            self.mailbox.reject_queued(error);
        }
        if self.mailbox.vacate_if_empty() {
            self.leave();
        }
    }

    /// Ends the incarnation, to which the mailbox no longer belongs.
    fn leave(&mut self) {
        self.core = None;
        self.alarm = None;
        self.background_work.clear();
        self.watch = None;
        self.leave_shard();
    }
}

/// Returns whether the error concerns the whole shard instead of this entity.
fn is_about_shard(error: &JournalError) -> bool {
    matches!(
        error,
        JournalError::NotLeader { .. }
            | JournalError::StaleEpoch { .. }
            | JournalError::OutcomeUnknown { .. }
            | JournalError::Unavailable { .. }
    )
}

/// Handles the end of this generation's actor. If the end was unexpected, restarts the entity after
/// a backoff.
pub(super) fn ended(mailbox: &Arc<Mailbox>, generation: u32, failure: &str) {
    if !mailbox.died(generation) {
        return;
    }
    mailbox.abandon();
    let shared = &mailbox.kind.shared;
    if shared.status.closed_error().is_some() {
        return mailbox.close(true);
    }
    let failures = mailbox.failures.fetch_add(1, Relaxed);
    let delay = backoff(mailbox.kind.settings(), failures, shared.env.entropy.next_u64());
    tracing::warn!(entity = %mailbox.id, failure, ?delay, "entity failed; restarting it after a \
                                                        delay");
    let mailbox = mailbox.clone();
    spawn(Box::pin(async move {
        tokio::time::sleep(delay).await;
        mailbox.restart();
    }));
}

/// Starts the next incarnation once this node learns who owns the shard, or after a timeout.
fn restart_after_ownership_notice(mailbox: &Arc<Mailbox>, epoch: Term) {
    let mailbox = mailbox.clone();
    spawn(Box::pin(async move {
        if let Some(hold) = mailbox.hold() {
            // Retry in either case.
            let _ = timeout(OWNERSHIP_NOTICE_TIMEOUT, hold.lost(epoch)).await;
        }
        mailbox.restart();
    }));
}

/// Returns the restart delay after `failures` consecutive failures: exponential backoff with a
/// jitter factor of 0.5 to 1.5, so that many entities do not restart at once.
fn backoff(settings: &EntitySettings, failures: u32, random: u64) -> Duration {
    let backoff = Backoff { delay: settings.restart_min, max: settings.restart_max };
    let delay = backoff.after(failures.min(20));
    let jitter = 0.5 + (random >> 11) as f64 / (1u64 << 53) as f64;
    // `mul_f64` would panic if the result overflowed a `Duration`.
    let jitter = Duration::try_from_secs_f64(delay.as_secs_f64() * jitter);
    jitter.unwrap_or(Duration::MAX).min(settings.restart_max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_limit_with_jitter() {
        let (min, max) = (Duration::from_millis(100), Duration::from_secs(3));
        let settings = EntitySettings::default().restart_backoff(min, max);
        let middle = |failures| backoff(&settings, failures, 1 << 63).as_millis();
        assert_eq!([middle(0), middle(1), middle(4), middle(5)], [100, 200, 1600, 3000]);
        assert_eq!(middle(u32::MAX), 3000);
        assert_eq!(backoff(&settings, 0, 0).as_millis(), 50);
        assert_eq!(backoff(&settings, 0, u64::MAX).as_millis(), 150);
        assert_eq!(backoff(&settings, 9, u64::MAX), max);
        let never = EntitySettings::default().restart_backoff(Duration::MAX, Duration::MAX);
        assert_eq!(backoff(&never, 0, u64::MAX), Duration::MAX);
    }
}
