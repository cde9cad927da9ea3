//! Requests from a command to change the system state, and the origins of commands that the
//! framework sends.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use duractor_journal::{EntityId, Timestamp};

use super::{
    AssignedNumbers, Call, Reserved, SystemState, Then,
    activities::{CallFilter, CallKey, Retry, Stop},
    inbox::{DedupResult, Inbox, PartitionId, SenderId},
    outbox::{MAX_DEAD_LETTERS, floor},
    reminders::Reminders,
    waits::{Awaited, Blocker, Sender, Wait},
};
use crate::entity::{
    call_options::{CallOptions, Place},
    error::AskError,
    settings::EntitySettings,
};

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
    /// Calls an activity. The state machine assigns a key if there is none.
    Call {
        key: Option<CallKey>,
        input: Call,
    },
    /// Makes the command wait for the call or the delivery that precedes this request.
    Await(Box<Wait>),
    /// Gives options to the call that precedes this request.
    Configure(CallOptions),
    CancelCalls(CallFilter),
    /// Makes a call due at once, and stops it if `stop` is set.
    ChangeCall {
        number: u64,
        stop: Option<Stop>,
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
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Origin {
    /// A delivery from another entity.
    Delivery { from: EntityId, number: u64, since: Timestamp, wants_reply: bool },
    /// A broker's record, which must follow the one numbered `after` unless that is 0.
    Record { from: PartitionId, number: u64, after: u64 },
    /// The outcome of one of the entity's own deliveries.
    Outcome { number: u64, given_up: Option<String> },
    /// A reminder that is due.
    Reminder { id: u64, given_up: Option<String> },
    /// The attempt of one of the entity's calls that followed this many failures. It has ended the
    /// call, unless it has `failed` too.
    Activity { number: u64, failures: u32, failed: Option<Box<Retry>> },
}

/// An item of an entity's background work.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WorkItem {
    /// The next delivery to this receiver.
    To(EntityId),
    /// The reminder with this id.
    Reminder(u64),
    /// Moving the repeating reminders and retries that are ahead of the clock.
    Realign,
    /// The kept outcome of the delivery with this number.
    Outcome(u64),
    /// Looking for cycles among the asks that get no answer.
    Cycles,
    /// The call with this number.
    Call(u64),
}

/// The maximum length of a reminder's name in bytes.
const MAX_NAME: usize = 255;
/// The most calls that are cancelled with an event each, which every release can read.
const MAX_SEPARATE_CANCELLATIONS: usize = 1_024;

fn cancellation((number, revision): (u64, u64)) -> Reserved {
    Reserved::CallChanged { number, revision, stop: Some(Stop::Cancelled) }
}

/// The reason why a requested change is denied.
#[derive(Debug)]
pub(crate) enum Denied {
    /// This many deliveries are pending, and some must complete first.
    OutboxFull(usize),
    /// A limit is reached, and waiting is unlikely to help.
    Limit(&'static str, usize),
    Error(AskError),
}

impl SystemState {
    /// Returns the ask of this entity that keeps it from replying to a delivery.
    pub(crate) fn blocker_of(&self, from: &EntityId, number: u64) -> Option<Blocker> {
        let own = self.waits().of_sender(|| Some(Sender::Delivery { from: from.clone(), number }));
        let Awaited::Ask(ask) = self.waits().exclusive.or(own)? else { return None };
        let (from, since) = (from.clone(), Timestamp(0));
        let delivery = Origin::Delivery { from, number, since, wants_reply: true };
        let (to, head) = self.queue_of(ask)?;
        let blocker = Blocker { ask, to, head, has_begun: own.is_some() };
        (self.classify(&delivery) == DedupResult::New).then_some(blocker)
    }

    /// Classifies a command from this origin, for example as new or as a duplicate.
    pub(crate) fn classify(&self, origin: &Origin) -> DedupResult {
        let is_open = match origin {
            Origin::Delivery { from, number, .. } => {
                let known = self.inbox().map(|it| it.classify(from, *number));
                return known.unwrap_or(DedupResult::New);
            }
            Origin::Record { from, number, after } => {
                let empty = Inbox::default();
                return self.inbox().unwrap_or(&empty).classify_record(from, *number, *after);
            }
            Origin::Outcome { number, .. } => {
                self.outbox().is_some_and(|outbox| outbox.pending().contains_key(number))
            }
            Origin::Reminder { id, .. } => self.reminders().is_some_and(|it| it.get(*id).is_some()),
            Origin::Activity { number, failures, failed } => self
                .calls()
                .get(number)
                .is_some_and(|it| failed.is_none() || it.failures == *failures),
        };
        if is_open { DedupResult::New } else { DedupResult::Repeat(None) }
    }

    /// Returns the number of incomplete deliveries and calls.
    pub(crate) fn pending_deliveries(&self) -> usize {
        self.outbox().map_or(0, |outbox| outbox.pending().len()) + self.calls().len()
    }

    /// Returns the numbers after which [`grant`](Self::grant) assigns new ones, in order.
    pub(crate) fn last_numbers(&self, now: Timestamp) -> AssignedNumbers {
        let AssignedNumbers { delivery, reminder, call } = self.assigned_numbers();
        let [delivery, reminder, call] = [delivery, reminder, call].map(|it| it.max(floor(now)));
        AssignedNumbers { delivery, reminder, call }
    }

    /// Returns the events for the requested changes, without applying them. `limits` is `None` for
    /// work that was already accepted.
    pub(crate) fn grant(
        &self,
        requests: Vec<SystemRequest>,
        now: Timestamp,
        limits: Option<&EntitySettings>,
    ) -> Result<Vec<Reserved>, Denied> {
        let AssignedNumbers { delivery: mut number, reminder: mut id, mut call } =
            self.last_numbers(now);
        let known = self.reminders().map(Reminders::by_name);
        // Whether each reminder that the command changes is set afterwards.
        let mut changed: BTreeMap<String, bool> = BTreeMap::new();
        let mut set = |name: &String, is_set: bool| {
            let was_set = changed.insert(name.clone(), is_set);
            was_set.unwrap_or_else(|| known.is_some_and(|known| known.contains_key(name)))
        };
        let before = known.map_or(0, BTreeMap::len);
        let mut deliveries = 0;
        let mut reminders = before;
        let delivers = requests.iter().any(|it| matches!(it, SystemRequest::Deliver { .. }));
        let mut events = Vec::with_capacity(requests.len());
        for request in requests {
            let event = match request {
                SystemRequest::Deliver { to, call, then } => {
                    deliveries += 1;
                    number += 1;
                    Reserved::Deliver { number, to, call, then }
                }
                SystemRequest::Remind { name, when, every_ms, call } => {
                    if name.len() > MAX_NAME {
                        return Err(Denied::Limit("bytes in a reminder's name", MAX_NAME));
                    }
                    id += 1;
                    reminders += usize::from(!set(&name, true));
                    let due = match when {
                        When::At(at) => at,
                        When::After(after_ms) => now.plus(Duration::from_millis(after_ms)),
                    };
                    Reserved::Remind { name, id, due, every_ms, call }
                }
                SystemRequest::CancelReminder { name } => {
                    if !set(&name, false) {
                        continue;
                    }
                    reminders -= 1;
                    Reserved::ReminderCancelled { name }
                }
                SystemRequest::Call { key, input } => {
                    (deliveries, call) = (deliveries + 1, call + 1);
                    Reserved::Called { number: call, key: key.unwrap_or_default(), input }
                }
                SystemRequest::Await(wait) => match (events.last(), *wait) {
                    (Some(Reserved::Deliver { .. }), wait) => {
                        Reserved::Waiting { awaited: Awaited::Ask(number), wait }
                    }
                    (_, Wait { waiter, command: None }) => {
                        Reserved::CallAwaited { number: call, waiter }
                    }
                    (_, wait) => Reserved::Waiting { awaited: Awaited::Call(call), wait },
                },
                SystemRequest::Configure(options @ CallOptions { place, .. }) => {
                    if place != Place::default() {
                        events.push(Reserved::CallPlaced { number: call, place });
                    }
                    let options = CallOptions { place: Place::default(), ..options };
                    if options == CallOptions::default() {
                        continue;
                    }
                    Reserved::CallConfigured { number: call, options }
                }
                SystemRequest::CancelCalls(CallFilter(matches)) => {
                    let open = self.calls().iter().filter(|(_, it)| it.stop.is_none());
                    let open = open.filter(|(_, it)| matches(&it.input));
                    let (numbers, after) = (Vec::from_iter(open.map(|it| *it.0)), call);
                    call += numbers.len() as u64;
                    if numbers.len() <= MAX_SEPARATE_CANCELLATIONS {
                        events.extend(numbers.into_iter().zip(after + 1..).map(cancellation));
                        continue;
                    }
                    Reserved::CallsCancelled { numbers, after }
                }
                SystemRequest::ChangeCall { number, stop } => {
                    call += 1;
                    Reserved::CallChanged { number, revision: call, stop }
                }
                SystemRequest::Write(event) => event,
                SystemRequest::Invalid(error) => return Err(Denied::Error(error)),
            };
            events.push(event);
        }
        let Some(limits) = limits else { return Ok(events) };
        // An entity that is above the limit may still replace and cancel its reminders.
        if reminders > limits.reminders.max(before) {
            return Err(Denied::Limit("reminders", limits.reminders));
        }
        if deliveries > limits.outbox {
            return Err(Denied::Limit("pending deliveries", limits.outbox));
        }
        if delivers && self.outbox().is_some_and(|it| it.letters().len() > MAX_DEAD_LETTERS) {
            let what = "abandoned deliveries, which an operator must retry or discard";
            return Err(Denied::Limit(what, MAX_DEAD_LETTERS));
        }
        let pending = self.pending_deliveries();
        if deliveries > 0 && pending + deliveries > limits.outbox {
            return Err(Denied::OutboxFull(pending));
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
                Reserved::Received { from: SenderId::Entity(from.clone()), number: *number, reply }
            }
            Origin::Record { from, number, .. } => Reserved::Received {
                from: SenderId::Partition(from.clone()),
                number: *number,
                reply,
            },
            Origin::Outcome { number, given_up: None } => Reserved::Delivered { number: *number },
            Origin::Outcome { number, given_up: Some(reason) } => {
                Reserved::Undelivered { number: *number, reason: reason.clone() }
            }
            Origin::Reminder { id, given_up } => {
                Reserved::Reminded { id: *id, given_up: given_up.clone() }
            }
            Origin::Activity { number, failed: None, .. } => {
                Reserved::CallEnded { number: *number }
            }
            Origin::Activity { number, failed: Some(retry), .. } => {
                let Retry { attempt, is_delayed } = (**retry).clone();
                Reserved::CallFailed { number: *number, attempt, is_delayed }
            }
        }
    }

    /// Returns the work that the command ends, for which another command may wait.
    pub(crate) fn ends(&self) -> Option<Awaited> {
        match self {
            Origin::Activity { number, failed: None, .. } => Some(Awaited::Call(*number)),
            Origin::Outcome { number, .. } => Some(Awaited::Ask(*number)),
            _ => None,
        }
    }

    /// Returns whether the reply must be stored.
    pub(crate) fn wants_reply(&self) -> bool {
        matches!(self, Origin::Delivery { wants_reply: true, .. })
    }
}
