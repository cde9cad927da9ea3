//! Requests from a command to change the system state, and the origins of commands that the
//! framework sends.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use duractor_journal::{EntityId, Timestamp};

use super::{
    Call, Reserved, SystemState, Then,
    inbox::DedupResult,
    outbox::{Outbox, floor},
    reminders::Reminders,
};
use crate::entity::{error::AskError, settings::EntitySettings};

/// A change to the system state that an effect requests.
#[derive(Debug, Clone)]
pub(crate) enum SystemRequest {
    Deliver {
        to: EntityId,
        call: Call,
        then: Option<Then>,
    },
    /// Sets a reminder, at a given time or a number of milliseconds from now.
    Remind {
        name: String,
        when: When,
        every_ms: u64,
        call: Call,
    },
    CancelReminder {
        name: String,
    },
    /// Writes this event unchanged, for decisions that the framework makes itself.
    Write(Reserved),
    /// The request is invalid, so the command is rejected.
    Invalid(AskError),
}

/// When a reminder is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum When {
    At(Timestamp),
    After(u64),
}

/// The source of a command that was not sent by a caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A delivery from another entity.
    Delivery { from: EntityId, number: u64, since: Timestamp, wants_reply: bool },
    /// The outcome of one of the entity's own deliveries.
    Outcome { number: u64, given_up: Option<String> },
    /// A reminder that is due.
    Reminder { id: u64, given_up: Option<String> },
}

/// An item of an entity's background work.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WorkItem {
    /// The next delivery to this receiver.
    To(EntityId),
    /// The reminder with this id.
    Reminder(u64),
    /// Moving a repeating reminder that is ahead of the clock.
    Realign,
}

/// The maximum length of a reminder's name in bytes.
const MAX_NAME: usize = 255;

/// The reason why a requested change is denied.
pub(crate) enum Denied {
    /// The limit is currently reached.
    Full(&'static str, usize),
    /// The request alone exceeds the limit, so it can never succeed.
    Limit(&'static str, usize),
    Error(AskError),
}

/// The limit on deliveries or reminders.
struct Quota {
    what: &'static str,
    limit: usize,
    /// The number before the command.
    before: usize,
    /// The number that the command requests.
    requested: usize,
}

impl Quota {
    fn check(&self, count: usize) -> Result<(), Denied> {
        let Self { what, limit, before, requested } = *self;
        // If the limit was lowered, a process in which each step requests the next can still
        // continue.
        if count <= limit.max(before) {
            return Ok(());
        }
        Err(if requested > limit { Denied::Limit(what, limit) } else { Denied::Full(what, limit) })
    }
}

impl SystemState {
    /// Classifies a command from this origin, for example as new or as a duplicate.
    pub(crate) fn classify(
        &self,
        origin: &Origin,
        now: Timestamp,
        settings: &EntitySettings,
    ) -> DedupResult {
        let is_open = match origin {
            Origin::Delivery { from, number, .. } => {
                let known = self.inbox().map(|it| it.classify(from, *number, now, settings));
                return known.unwrap_or(DedupResult::New);
            }
            Origin::Outcome { number, .. } => {
                self.outbox().is_some_and(|outbox| outbox.pending().contains_key(number))
            }
            Origin::Reminder { id, .. } => self.reminders().is_some_and(|it| it.get(*id).is_some()),
        };
        if is_open { DedupResult::New } else { DedupResult::Repeat(None) }
    }

    /// Returns the events for the requested changes, without applying them. `origin` is the work
    /// that the command completes, which frees capacity.
    pub(crate) fn grant(
        &self,
        requests: Vec<SystemRequest>,
        origin: Option<&Origin>,
        now: Timestamp,
        settings: &EntitySettings,
    ) -> Result<Vec<Reserved>, Denied> {
        let mut pending = self.outbox().map_or(0, |outbox| outbox.pending().len());
        let mut number = self.outbox().map_or(0, Outbox::last).max(floor(now));
        let mut id = self.reminders().map_or(0, Reminders::last).max(floor(now));
        let known = self.reminders().into_iter().flat_map(|it| it.by_name().keys().cloned());
        let mut names: BTreeSet<String> = known.collect();
        let deliveries = Quota {
            what: "pending deliveries",
            limit: settings.outbox,
            before: pending,
            requested: requests
                .iter()
                .filter(|request| matches!(request, SystemRequest::Deliver { .. }))
                .count(),
        };
        let reminders = Quota {
            what: "reminders",
            limit: settings.reminders,
            before: names.len(),
            requested: requests
                .iter()
                .filter(|request| matches!(request, SystemRequest::Remind { .. }))
                .count(),
        };
        match origin {
            Some(Origin::Outcome { number, .. }) => {
                let outbox = self.outbox();
                pending -= usize::from(outbox.is_some_and(|it| it.pending().contains_key(number)));
            }
            Some(Origin::Reminder { id, .. }) => {
                let reminder = self.reminders().and_then(|it| it.get(*id));
                if let Some((name, _)) = reminder.filter(|(_, reminder)| reminder.every_ms == 0) {
                    names.remove(name);
                }
            }
            Some(Origin::Delivery { .. }) | None => {}
        }
        let mut events = Vec::with_capacity(requests.len());
        for request in requests {
            events.push(match request {
                SystemRequest::Deliver { to, call, then } => {
                    pending += 1;
                    number += 1;
                    deliveries.check(pending)?;
                    Reserved::Deliver { number, to, call, then }
                }
                SystemRequest::Remind { name, when, every_ms, call } => {
                    if name.len() > MAX_NAME {
                        return Err(Denied::Limit("bytes in a reminder's name", MAX_NAME));
                    }
                    id += 1;
                    names.insert(name.clone());
                    reminders.check(names.len())?;
                    let due = match when {
                        When::At(at) => at,
                        When::After(after_ms) => now.plus(Duration::from_millis(after_ms)),
                    };
                    Reserved::Remind { name, id, due, every_ms, call }
                }
                SystemRequest::CancelReminder { name } if !names.remove(&name) => continue,
                SystemRequest::CancelReminder { name } => Reserved::ReminderCancelled { name },
                SystemRequest::Write(event) => event,
                SystemRequest::Invalid(error) => return Err(Denied::Error(error)),
            });
        }
        Ok(events)
    }
}

impl Origin {
    /// Returns the event that records the command's execution in the batch of its events. `reply`
    /// is the command's reply.
    pub(crate) fn completion_event(&self, reply: Option<Bytes>) -> Reserved {
        match self {
            Origin::Delivery { from, number, .. } => {
                Reserved::Received { from: from.clone(), number: *number, reply }
            }
            Origin::Outcome { number, given_up: None } => Reserved::Delivered { number: *number },
            Origin::Outcome { number, given_up: Some(reason) } => {
                Reserved::Undelivered { number: *number, reason: reason.clone() }
            }
            Origin::Reminder { id, given_up } => {
                Reserved::Reminded { id: *id, given_up: given_up.clone() }
            }
        }
    }

    /// Returns whether the reply must be stored.
    pub(crate) fn wants_reply(&self) -> bool {
        matches!(self, Origin::Delivery { wants_reply: true, .. })
    }
}
