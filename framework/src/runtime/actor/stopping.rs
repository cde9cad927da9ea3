//! The end of an incarnation: leaving memory, crashing, being started again.
//!
//! Before: [`running`](super::running). Whether an incarnation may leave is decided under the slot's
//! lock, so no command is lost: it either keeps the entity here, or starts the next incarnation.

use std::{
    mem,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use duractor_journal::{JournalError, Term, buggify::buggify};
use ractor::{ActorProcessingErr, ActorRef};
use tokio::time::{Instant, timeout};

use super::{End, Incarnation};
use crate::{
    entity::{error::AskError, event_sourced::EventSourced, settings::EntitySettings},
    runtime::mailbox::{Note, Slot},
    support::task::spawn,
};

/// For so long an entity that the journal refused waits for this node to hear why. A leadership that is
/// being transferred takes 10 to 110 ms, and may stay where it was.
const UNTOLD: Duration = Duration::from_millis(50);

impl<E: EventSourced> Incarnation<E> {
    /// Nothing to do for now. If this incarnation is to end, it does once nothing is under way.
    pub(super) fn rest(&mut self, myself: &ActorRef<Note>) -> Result<(), ActorProcessingErr> {
        let Some(core) = &mut self.core else { return Ok(()) };
        // What it has considered may be in the journal soon: it hears of that, and ends then.
        if !core.pipeline().is_empty() || core.is_considering() {
            return Ok(());
        }
        if let (Some(error), false) = (core.pipeline().failed(), matches!(self.end, End::Deposed)) {
            if is_about_shard(error) {
                // No fault of the entity's: it is not made to wait longer each time.
                self.slot.failures.store(0, Relaxed);
            }
            self.end = match error {
                // The node is about to hear of it. Until then the next incarnation is told the same.
                JournalError::NotLeader { .. } | JournalError::StaleEpoch { .. } => End::Deposed,
                error => End::Crash(error.to_string()),
            };
        }
        match mem::replace(&mut self.end, End::No) {
            End::No => {
                if let Some(error) = self.slot.kind.shared.refusal() {
                    self.close(&error, myself);
                } else if buggify("early_passivation") {
                    self.passivate(myself);
                } else if self.is_idle() {
                    self.leave_shard();
                }
                Ok(())
            }
            End::Passivate => {
                self.slot.put_back(core.take_stash().into_iter());
                self.save_owed();
                self.leave_agenda(true);
                self.leave(myself);
                self.slot.vacate();
                Ok(())
            }
            End::Deposed => {
                self.slot.put_back(core.take_stash().into_iter());
                // Not where only the journal knows of it yet: the next incarnation would be told the
                // same at once, and so on for ever.
                let untold = self.is_owner() && self.slot.died(self.generation);
                self.leave(myself);
                if untold {
                    start_when_told(&self.slot, self.tenure.epoch);
                } else {
                    self.slot.vacate_deposed();
                }
                Ok(())
            }
            End::Crash(reason) => {
                self.slot.put_back(core.take_stash().into_iter());
                self.come_back();
                self.core = None;
                self.timers.clear();
                self.errands.clear();
                self.watch = None;
                Err(reason.into())
            }
        }
    }

    /// Leaves memory if nothing is going on: on behalf of the idle timeout or the active limit.
    pub(super) fn passivate(&mut self, myself: &ActorRef<Note>) {
        let expired = self.core.as_mut().map(|core| core.take_expired(Instant::now()));
        for stashed in expired.into_iter().flatten() {
            self.slot.refuse(stashed, AskError::Expired { entity: self.slot.id.clone() });
        }
        // What failed for some time waits on the agenda as well as here: one receiver that is away must not keep all
        // who send to it in memory.
        let is_idle = self.is_idle() || self.is_calm() && self.only_rests();
        let may_leave = self.is_owner() && is_idle && !self.slot.kind.settings().remember;
        if !may_leave || self.slot.is_busy() {
            return;
        }
        // Nothing is being saved any more, but that may not be heard yet.
        self.save_owed();
        // Before the slot is free: the next incarnation may enter the agenda at once, and stays on it.
        self.leave_agenda(false);
        if self.slot.vacate_if_idle() {
            tracing::debug!(entity = %self.slot.id, "passivated");
            self.leave(myself);
        } else {
            self.errands.enter_anew();
        }
    }

    /// Whether nothing is under way, and nothing begins by itself.
    fn is_idle(&self) -> bool {
        !self.errands.is_busy() && self.is_calm()
    }

    /// The same, whatever it does without being called.
    fn is_calm(&self) -> bool {
        matches!(self.end, End::No)
            && self.timers.is_empty()
            && self.core.as_ref().is_some_and(|core| core.is_idle())
    }

    /// The node takes no more commands: leave once the queue is empty.
    fn close(&mut self, error: &AskError, myself: &ActorRef<Note>) {
        self.save_owed();
        let Some(core) = &mut self.core else { return };
        for envelope in core.take_stash() {
            self.slot.refuse(envelope, error.clone());
        }
        if core.is_held() {
            // Nobody decides any more, here. The next owner asks.
            self.slot.refuse_waiting(error);
        }
        if self.slot.vacate_if_empty() {
            self.leave(myself);
        }
    }

    /// From here on the slot is not ours.
    fn leave(&mut self, myself: &ActorRef<Note>) {
        self.core = None;
        self.timers.clear();
        self.errands.clear();
        self.watch = None;
        self.leave_shard();
        myself.stop(None);
    }
}

/// Whether the shard could not be written to, whichever entity had tried.
fn is_about_shard(error: &JournalError) -> bool {
    matches!(
        error,
        JournalError::NotLeader { .. }
            | JournalError::StaleEpoch { .. }
            | JournalError::OutcomeUnknown { .. }
            | JournalError::Unavailable { .. }
    )
}

/// The actor of this generation ended. Unless it was meant to, another one starts after a while.
pub(super) fn ended<E: EventSourced>(slot: &Arc<Slot<E>>, generation: u32, failure: &str) {
    if !slot.died(generation) {
        return;
    }
    let shared = &slot.kind.shared;
    if shared.refusal().is_some() {
        return slot.close(true);
    }
    let failures = slot.failures.fetch_add(1, Relaxed);
    let delay = backoff(slot.kind.settings(), failures, shared.env.entropy.next_u64());
    tracing::warn!(entity = %slot.id, failure, ?delay, "the entity failed and starts again");
    let slot = slot.clone();
    spawn(Box::pin(async move {
        tokio::time::sleep(delay).await;
        slot.restart();
    }));
}

/// The next incarnation starts when this node has heard who owns the shard, or after a while.
fn start_when_told<E: EventSourced>(slot: &Arc<Slot<E>>, epoch: Term) {
    let slot = slot.clone();
    spawn(Box::pin(async move {
        if let Some(hold) = slot.hold() {
            // Either is a reason to try.
            let _ = timeout(UNTOLD, hold.lost(epoch)).await;
        }
        slot.restart();
    }));
}

/// How long to wait after so many failures in a row: doubled each time, and spread by half to one
/// and a half so that many entities do not start again at once.
fn backoff(settings: &EntitySettings, failures: u32, random: u64) -> Duration {
    let doubled = settings.restart_min.saturating_mul(1 << failures.min(20));
    let delay = doubled.min(settings.restart_max);
    let spread = 0.5 + (random >> 11) as f64 / (1u64 << 53) as f64;
    // `mul_f64` panics where that is more than a `Duration` holds.
    let spread = Duration::try_from_secs_f64(delay.as_secs_f64() * spread);
    spread.unwrap_or(Duration::MAX).min(settings.restart_max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_limit_and_are_spread() {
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
