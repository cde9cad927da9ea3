//! What becomes of an entity's timers between two incarnations.

use std::{collections::VecDeque, mem};

use duractor_journal::{Seq, Term};

use super::Mailbox;
use crate::entity::state_machine::timers::Timers;

/// The timers of a suspended entity, with its epoch and revision when it was suspended.
pub(crate) struct SuspendedTimers {
    pub(crate) timers: Box<Timers>,
    pub(crate) epoch: Term,
    pub(crate) seq: Seq,
}

impl Mailbox {
    /// Keeps timers for the next incarnation.
    pub(crate) fn keep_timers(&self, timers: SuspendedTimers) {
        self.lock().timers = Some(Box::new(timers));
    }

    /// Takes the timers that the previous incarnation has left.
    pub(crate) fn take_timers(&self) -> Option<SuspendedTimers> {
        self.lock().timers.take().map(|timers| *timers)
    }

    /// Removes the timers that wait for their turn, which would start another incarnation.
    pub(crate) fn discard_fired_timers(&self) {
        let mut inner = self.lock();
        let queue = mem::take(&mut inner.queue).into_iter();
        let (fired, left): (VecDeque<_>, _) = queue.partition(|it| it.fired_timer().is_some());
        inner.queue = left;
        drop(inner);
        fired.into_iter().for_each(|envelope| self.finish(envelope));
    }
}
