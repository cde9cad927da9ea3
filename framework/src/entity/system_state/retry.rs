//! Retrying or discarding an abandoned delivery.
//!
//! A retry is a new delivery, together with a `Received` event from a sender that stands for the
//! abandoned one. Every release replays both events and keeps that sender in its snapshots, so the
//! abandoned delivery is never retried twice. Discarding one writes only the `Received` event.

use std::fmt;

use duractor_journal::{EntityId, Timestamp};
use serde::{Deserialize, Serialize};

use super::{
    Reserved, SystemState,
    inbox::Inbox,
    outbox::{DeadLetter, Pending, floor},
};

/// The kind of the senders that stand for retries. The key is the abandoned delivery's number.
const SENDER_KIND: &str = "duractor.retry";
/// The number that such a sender has if the delivery was discarded. No delivery has it.
const DISCARDED: u64 = 0;
/// The text of `AskError::Forgotten`, as stored in the reason of an abandoned delivery.
const FORGOTTEN: &str = "no longer has a record of whether it executed this delivery";

/// The result of retrying one abandoned delivery.
// Exchanged between releases as JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Retry {
    /// The command is being delivered again, under this number.
    Queued(u64),
    /// An earlier retry queued the command under this number. Nothing was changed.
    AlreadyQueued(u64),
    /// The retry was not forced, and has this risk. Nothing was changed.
    NeedsForce(RetryRisk),
    /// The entity has no abandoned delivery with that number.
    NotFound,
}

/// The reason why the retry of an abandoned delivery must be forced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RetryRisk {
    /// The delivery was made with `deliver_then`. Either the sender has already handled its
    /// failure, or the command was executed and the sender failed to handle the reply.
    HasOutcome,
    /// The receiver no longer knows whether it executed the command.
    MayHaveExecuted,
}

impl fmt::Display for RetryRisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::HasOutcome => {
                "the sender has already been given an outcome of this delivery, and may have \
                 compensated for it; if the outcome's handler failed, the command was executed"
            }
            Self::MayHaveExecuted => "the receiver may already have executed the command",
        })
    }
}

impl DeadLetter {
    pub(crate) fn retry_risk(&self) -> Option<RetryRisk> {
        if self.reason.contains(FORGOTTEN) {
            return Some(RetryRisk::MayHaveExecuted);
        }
        self.pending.then.as_ref().map(|_| RetryRisk::HasOutcome)
    }
}

fn sender(number: u64) -> Option<EntityId> {
    EntityId::new(SENDER_KIND, &number.to_string()).ok()
}

/// Returns the number of the abandoned delivery that a sender stands for, if any.
pub(super) fn retried_by(sender: &EntityId) -> Option<u64> {
    (sender.kind() == SENDER_KIND).then(|| sender.key().parse().ok())?
}

/// Returns the number of the delivery that replaced an abandoned one, if it was retried, or
/// [`DISCARDED`].
pub(super) fn replacement(inbox: &Inbox, number: u64) -> Option<u64> {
    inbox.last_from(&sender(number)?)
}

impl SystemState {
    /// Decides the retry of an abandoned delivery, and returns the events to write.
    pub(crate) fn retry(&self, number: u64, force: bool, now: Timestamp) -> (Retry, Vec<Reserved>) {
        if let Some(new) = self.inbox().and_then(|inbox| replacement(inbox, number)) {
            let retry = if new == DISCARDED { Retry::NotFound } else { Retry::AlreadyQueued(new) };
            return (retry, Vec::new());
        }
        let letter = self.outbox().and_then(|it| it.letters().find(|it| it.number == number));
        let (Some(letter), Some(from)) = (letter, sender(number)) else {
            return (Retry::NotFound, Vec::new());
        };
        if let Some(risk) = letter.retry_risk().filter(|_| !force) {
            return (Retry::NeedsForce(risk), Vec::new());
        }
        // The receiver may have executed later deliveries, and would then take the old number for
        // a duplicate.
        let number = self.assigned_numbers().delivery.max(floor(now)) + 1;
        let Pending { to, call, then, .. } = letter.pending.clone();
        let received = Reserved::Received { from: from.into(), number, reply: None };
        (Retry::Queued(number), vec![received, Reserved::Deliver { number, to, call, then }])
    }

    /// Returns the events that discard the abandoned delivery with this number, or else the oldest
    /// `limit`.
    pub(crate) fn discard(&self, number: Option<u64>, limit: usize) -> Vec<Reserved> {
        let letters = self.outbox().into_iter().flat_map(|outbox| outbox.letters());
        let selected = letters.filter(|it| number.is_none_or(|number| it.number == number));
        let senders = selected.filter_map(|letter| sender(letter.number)).take(limit);
        let received = |from| Reserved::Received { from, number: DISCARDED, reply: None };
        senders.map(Into::into).map(received).collect()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{
        AskError, EntitySettings,
        entity::system_state::{Call, Then},
    };

    const NOW: Timestamp = Timestamp(1_000);

    fn apply(state: &mut SystemState, events: Vec<Reserved>) {
        events.into_iter().for_each(|event| state.apply(event, NOW, &EntitySettings::default()));
    }

    fn abandon(state: &mut SystemState, number: u64, bytes: usize, reason: &str, then: bool) {
        let to = EntityId::new("k", "1").unwrap();
        let call = Call { command: "C".into(), version: 1, payload: Bytes::from(vec![0; bytes]) };
        let then = then.then(|| Then { command: "T".into(), version: 1 });
        let abandoned = Reserved::Undelivered { number, reason: reason.into() };
        apply(state, vec![Reserved::Deliver { number, to, call, then }, abandoned]);
    }

    fn letters(state: &SystemState) -> Vec<u64> {
        state.outbox().unwrap().letters().map(|letter| letter.number).collect()
    }

    #[test]
    fn retry_takes_effect_once_even_after_a_snapshot_by_an_earlier_release() {
        let mut state = SystemState::default();
        abandon(&mut state, 7, 1, "rejected", false);
        let outbox_with_letter = state.pack().unwrap().remove(0);
        let (retry, events) = state.retry(7, false, NOW);
        let new = floor(NOW) + 1;
        assert_eq!(retry, Retry::Queued(new));
        apply(&mut state, events);
        assert!(state.outbox().unwrap().pending().keys().eq([&new]) && letters(&state).is_empty());

        // An earlier release does not remove the dead letter.
        let mut sections = state.pack().unwrap();
        sections[0] = outbox_with_letter;
        for state in [SystemState::unpack(sections).unwrap(), state] {
            assert!(letters(&state).is_empty());
            assert_eq!(state.retry(7, true, NOW), (Retry::AlreadyQueued(new), Vec::new()));
            assert_eq!(state.retry(8, true, NOW), (Retry::NotFound, Vec::new()));
        }
    }

    #[test]
    fn retry_that_may_repeat_work_must_be_forced() {
        let mut state = SystemState::default();
        let forgotten = AskError::Forgotten { entity: EntityId::new("k", "1").unwrap() };
        abandon(&mut state, 1, 1, &forgotten.to_string(), false);
        abandon(&mut state, 2, 1, "rejected", true);
        for (number, risk) in [(1, RetryRisk::MayHaveExecuted), (2, RetryRisk::HasOutcome)] {
            assert_eq!(state.retry(number, false, NOW), (Retry::NeedsForce(risk), Vec::new()));
            assert!(matches!(state.retry(number, true, NOW).0, Retry::Queued(_)));
        }
    }

    #[test]
    fn dead_letters_are_kept_until_they_are_discarded() {
        for (bytes, count) in [(1, 1_010), (100_000, 20)] {
            let mut state = SystemState::default();
            (1..=count).for_each(|number| abandon(&mut state, number, bytes, "r", false));
            assert_eq!(letters(&state), Vec::from_iter(1..=count));
            for (number, limit) in [(Some(count), 5), (None, 2)] {
                let events = state.discard(number, limit);
                apply(&mut state, events);
            }
            for state in [SystemState::unpack(state.pack().unwrap()).unwrap(), state] {
                assert_eq!(letters(&state), Vec::from_iter(3..count));
                assert_eq!(state.retry(1, true, NOW), (Retry::NotFound, Vec::new()));
            }
        }
    }
}
