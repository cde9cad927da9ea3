//! A view of an entity's pending work, for operators and tests.

use std::collections::BTreeMap;

use duractor_journal::{EntityId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::entity::system_state::{
    SystemState,
    outbox::{DeadLetter, Pending},
};

const LISTED_DEAD_LETTERS: usize = 16;

/// An entity's pending deliveries, reminders and calls, and its dead-lettered deliveries. Returned
/// by [`EntityRef::pending_work`](crate::EntityRef::pending_work).
// Exchanged between releases, so its fields and those of nested types must not change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PendingWork {
    /// The pending deliveries, in order.
    pub deliveries: Vec<PendingDelivery>,
    /// The total number of deliveries that were dead-lettered.
    pub dead: u64,
    /// Up to 16 of the most recent dead-lettered deliveries, each with the reason.
    pub dead_letters: Vec<(PendingDelivery, String)>,
    /// The pending reminders, ordered by name.
    pub reminders: Vec<PendingReminder>,
    /// The pending calls to activities, oldest first. They are not part of the serialized form.
    #[serde(skip)]
    pub calls: Vec<PendingCall>,
}

/// A command that is waiting to be delivered to another entity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PendingDelivery {
    /// The delivery's number, unique per sender. Numbers increase, with gaps.
    pub number: u64,
    /// The receiver.
    pub to: EntityId,
    /// The command's stable name.
    pub command: String,
    /// The time at which the delivery was created, by the clock of the node that created it.
    pub since: Timestamp,
}

/// A pending reminder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PendingReminder {
    /// The reminder's name.
    pub name: String,
    /// The time at which the reminder is due.
    pub due: Timestamp,
    /// The command's stable name.
    pub command: String,
}

/// A call to an [activity](crate::activity) whose result the entity has not handled yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PendingCall {
    /// The call's number, unique per entity.
    pub number: u64,
    /// The activity's name.
    pub activity: String,
    /// The time at which the call was made.
    pub since: Timestamp,
    /// The number of failed attempts.
    pub failures: u32,
}

impl PendingDelivery {
    pub(crate) fn of(number: u64, pending: &Pending) -> Self {
        let (to, command) = (pending.to.clone(), pending.call.command.clone());
        Self { number, to, command, since: pending.since }
    }
}

impl PendingWork {
    /// See [`SystemState::blocking_receiver`].
    pub(crate) fn blocking_receiver(&self) -> Option<&EntityId> {
        let mut counts = BTreeMap::<_, usize>::new();
        self.deliveries.iter().for_each(|delivery| *counts.entry(&delivery.to).or_default() += 1);
        let (receiver, count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        (count >= self.calls.len()).then_some(receiver)
    }

    pub(crate) fn of(meta: &SystemState) -> Self {
        let delivery = PendingDelivery::of;
        let mut all = Self::default();
        if let Some(outbox) = meta.outbox() {
            let pending = outbox.pending().iter();
            all.deliveries = pending.map(|(number, it)| delivery(*number, it)).collect();
            all.dead = outbox.dead();
            let letters =
                outbox.letters().skip(outbox.letters().len().saturating_sub(LISTED_DEAD_LETTERS));
            let encoded = |it: &DeadLetter| (delivery(it.number, &it.pending), it.reason.clone());
            all.dead_letters = letters.map(encoded).collect();
        }
        for (name, set) in meta.reminders().into_iter().flat_map(|it| it.by_name()) {
            let name = name.clone();
            let due = set.due;
            let command = set.call.command.clone();
            all.reminders.push(PendingReminder { name, due, command });
        }
        for (&number, call) in meta.calls() {
            let activity = call.input.command.clone();
            let failures = call.failures;
            all.calls.push(PendingCall { number, activity, since: call.since, failures });
        }
        all
    }
}
