//! Keeping failing work from holding up the other commands in a mailbox.
//!
//! Each failure may cost a recovery, so a queue of failing deliveries can take longer than their
//! senders wait for a reply.

use std::{collections::VecDeque, mem};

use tokio::time::Instant;

use super::{Inner, Mailbox, delivery_of};
use crate::entity::{erased_effect::BoxEnvelope, error::AskError, system_state::Origin};

/// The last delivery from a sender that has failed in this incarnation.
pub(super) struct FailedDelivery {
    number: u64,
    /// The error, until an attempt has received it for which the sender was still waiting.
    unreported: Option<AskError>,
}

fn is_awaited(envelope: &BoxEnvelope, now: Instant) -> bool {
    envelope.options().deadline.is_none_or(|deadline| now < deadline)
}

impl Mailbox {
    /// Records that a command has failed. Returns whether it is a delivery.
    pub(crate) fn note_failure(&self, envelope: &BoxEnvelope, error: &AskError) -> bool {
        let Some((sender, number)) = delivery_of(envelope) else { return false };
        let unreported = (!is_awaited(envelope, Instant::now())).then(|| error.clone());
        self.lock().failed.insert(sender, FailedDelivery { number, unreported });
        true
    }

    /// Returns the error of an earlier attempt of this delivery, if the sender has not received it.
    /// This attempt must then be rejected with it.
    pub(crate) fn unreported_failure(
        &self,
        envelope: &BoxEnvelope,
        now: Instant,
    ) -> Option<AskError> {
        let (sender, number) = delivery_of(envelope)?;
        let mut inner = self.lock();
        let failed = inner.failed.get_mut(&sender).filter(|failed| failed.number == number)?;
        if is_awaited(envelope, now) { failed.unreported.take() } else { failed.unreported.clone() }
    }

    /// Moves the callers' commands ahead of accepted work, and the deliveries that have failed
    /// before to the end. Commands of the same sort, and unstashed commands, keep their order.
    pub(crate) fn postpone_suspects(&self) {
        let mut inner = self.lock();
        let fixed = (inner.steps() + inner.unstashed).min(inner.queue.len());
        let Inner { queue, failed, .. } = &mut *inner;
        queue.make_contiguous()[fixed..].sort_by_cached_key(|envelope| {
            let known = delivery_of(envelope)
                .and_then(|(from, number)| failed.get(&from).filter(|it| it.number == number));
            match known {
                None => u8::from(envelope.is_accepted_work()),
                Some(FailedDelivery { unreported: Some(_), .. }) => 0,
                Some(FailedDelivery { unreported: None, .. }) => 2,
            }
        });
    }

    /// Rejects the queued reports of abandoned deliveries, which an earlier incarnation has made.
    /// The next one sends those deliveries again, and they may succeed.
    pub(super) fn reject_abandonments(&self) {
        let abandons = |envelope: &BoxEnvelope| {
            let origin = envelope.options().origin();
            matches!(origin, Some(Origin::Outcome { given_up: Some(_), .. }))
        };
        let mut inner = self.lock();
        if !inner.queue.iter().any(abandons) {
            return;
        }
        let (stale, left): (VecDeque<_>, _) =
            mem::take(&mut inner.queue).into_iter().partition(abandons);
        inner.queue = left;
        drop(inner);
        self.reject_all(stale, &AskError::Lost { entity: self.id.clone() });
    }
}
