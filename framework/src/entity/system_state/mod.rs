//! An entity's system state, which the framework keeps alongside the user's state: outgoing
//! deliveries, received deliveries, reminders and calls to activities.
//!
//! It changes through *reserved events*, which are system events in the entity's own stream whose
//! names start with [`RESERVED`]. They are written in the batch of the command that caused them, so
//! they commit atomically with its events. The user's `apply` never sees them. Replay folds them
//! into the [`SystemState`], and snapshots store it alongside the state.
//!
//! | Module | Contents |
//! |---|---|
//! | `call` | an encoded command |
//! | `outbox` | deliveries to other entities, until they complete |
//! | `inbox` | the deliveries from other entities that have been executed |
//! | `retry` | retrying or discarding an abandoned delivery |
//! | `reminders` | commands that the entity sends itself later |
//! | `activities` | calls to outside systems, until their results are handled |
//! | `waits` | the commands that wait for a call or an answer |
//! | `timetable` | the index of reminders or calls by their due times |
//! | `deletion` | whether the entity is deleted |
//! | `held` | the preparation of an undecided transaction |
//! | `imported` | the work that an import has brought |
//! | `inherited` | the metadata of deliveries, of calls and of that preparation |
//!
//! To store something new, add a variant of [`Reserved`], a component with its [`Section`], and a
//! [`SystemRequest`] through which a command requests it.

pub(crate) mod activities;
mod call;
pub(crate) mod deletion;
mod held;
pub(crate) mod imported;
pub(crate) mod inbox;
mod inherited;
pub(crate) mod outbox;
pub(crate) mod reminders;
mod requests;
pub(crate) mod retry;
pub(crate) mod timetable;
pub(crate) mod waits;

use std::collections::BTreeMap;

use bytes::Bytes;
use duractor_journal::{EntityId, Seq, Timestamp};

use self::{
    activities::{Activities, CallKey, Details, FailedAttempt, PendingCall, Stop},
    deletion::LastDeletion,
    held::Preparations,
    imported::Imported,
    inbox::{Inbox, LastDelivery, SenderId},
    inherited::Inherited,
    outbox::{DeadLetter, KeptOutcome, Outbox, Pending},
    reminders::{Reminder, Reminders},
    timetable::Timetable,
    waits::{Awaited, Wait, Waiter, Waits},
};
pub(crate) use self::{
    call::{Call, Then},
    held::{Preparation, StoredEvent},
    inbox::DedupResult,
    requests::{Denied, Origin, SystemRequest, When, WorkItem},
};
use crate::{
    Event,
    codec::CodecError,
    entity::{
        call_options::{CallOptions, Place},
        multi_site::stamp::Clock,
        settings::EntitySettings,
    },
    support::counted::Counted,
};

/// The name prefix of the framework's own kinds, events and commands.
pub(crate) const RESERVED: &str = "duractor.";

/// Returns whether a name is reserved for the framework.
#[must_use]
pub fn is_reserved(name: &str) -> bool {
    name.starts_with(RESERVED)
}

/// What an entity may have outstanding.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Outstanding {
    /// Deliveries, reminders or calls.
    Work,
    Calls,
    AbandonedDeliveries,
}

impl Outstanding {
    /// Returns the names of the events with which it can begin.
    pub(crate) fn first_events(self) -> &'static [&'static str] {
        match self {
            Self::Work => &["duractor.deliver", "duractor.remind", "duractor.call"],
            Self::Calls => &["duractor.call"],
            Self::AbandonedDeliveries => &["duractor.undelivered"],
        }
    }
}

/// A system event in an entity's stream.
#[derive(Debug, Clone, PartialEq, Eq, Event)]
pub(crate) enum Reserved {
    /// A command must be delivered to another entity.
    #[event(name = "duractor.deliver")]
    Deliver { number: u64, to: EntityId, call: Call, then: Option<Then> },
    /// The delivery succeeded, or its outcome was handled.
    #[event(name = "duractor.delivered")]
    Delivered { number: u64 },
    /// The delivery was abandoned.
    #[event(name = "duractor.undelivered")]
    Undelivered { number: u64, reason: String },
    /// A command delivered by another entity was executed in this batch.
    #[event(name = "duractor.received")]
    Received { from: SenderId, number: u64, reply: Option<Bytes> },
    /// A reminder was set.
    #[event(name = "duractor.remind")]
    Remind { name: String, id: u64, due: Timestamp, every_ms: u64, call: Call },
    /// A reminder was cancelled.
    #[event(name = "duractor.reminder-cancelled")]
    ReminderCancelled { name: String },
    /// A reminder was handled in this batch, or was abandoned for the given reason.
    #[event(name = "duractor.reminded")]
    Reminded { id: u64, given_up: Option<String> },
    /// A command was prepared for a transaction. These events are written if it commits.
    #[event(name = "duractor.prepared")]
    Prepared {
        number: u64,
        id: String,
        attempt: u64,
        patience_ms: u64,
        events: Vec<StoredEvent>,
        reply: Bytes,
    },
    /// The transaction was decided. If it committed, its events precede this one in the batch.
    #[event(name = "duractor.decided")]
    Decided { number: u64, committed: bool },
    /// The entity was deleted. If it is `settled`, no earlier delivery remains to be sent.
    #[event(name = "duractor.deleted")]
    Deleted { settled: bool },
    /// The entity remains deleted after this batch.
    #[event(name = "duractor.still-deleted")]
    StillDeleted {},
    /// An activity must be called.
    #[event(name = "duractor.call")]
    Called { number: u64, key: CallKey, input: Call },
    /// An attempt of the call failed, and another will follow.
    #[event(name = "duractor.call-failed", version = 2)]
    CallFailed {
        number: u64,
        attempt: FailedAttempt,
        #[event(since = 2)]
        is_delayed: bool,
    },
    /// The call was stopped, or its next attempt was brought forward.
    #[event(name = "duractor.call-changed")]
    CallChanged { number: u64, revision: u64, stop: Option<Stop> },
    /// The call's result was handled in this batch.
    #[event(name = "duractor.call-ended")]
    CallEnded { number: u64 },
    /// The command that made the call waits for it, and gets its reply when the call ends.
    #[event(name = "duractor.call-awaited")]
    CallAwaited { number: u64, waiter: Waiter },
    /// The call overrides its activity's settings.
    #[event(name = "duractor.call-configured")]
    CallConfigured { number: u64, options: CallOptions },
    /// An attempt of the call has left a checkpoint for the next one.
    #[event(name = "duractor.call-checkpointed")]
    CallCheckpointed { number: u64, value: Bytes },
    /// More calls were cancelled than a batch could have events. Their revisions follow `after`.
    #[event(name = "duractor.calls-cancelled")]
    CallsCancelled { numbers: Vec<u64>, after: u64 },
    /// A command that wrote nothing else has its final reply, which is in this batch's request.
    #[event(name = "duractor.answered")]
    Answered {},
    /// The entity has never existed, and still does not after this batch.
    #[event(name = "duractor.absent")]
    Absent {},
    /// Like `CallAwaited`, for an ask or with the command itself.
    #[event(name = "duractor.waiting")]
    Waiting { awaited: Awaited, wait: Wait },
    /// The delivery has ended, but the entity handles its outcome later.
    #[event(name = "duractor.outcome-kept")]
    OutcomeKept { number: u64, outcome: KeptOutcome },
    /// The call has a key or a priority.
    #[event(name = "duractor.call-placed")]
    CallPlaced { number: u64, place: Place },
}

/// One component of the system state, as stored in a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Event)]
enum Section {
    #[event(name = "outbox")]
    Outbox { last: u64, pending: Vec<(u64, Pending)>, dead: u64, letters: Vec<DeadLetter> },
    #[event(name = "inbox")]
    Inbox { senders: Vec<(SenderId, LastDelivery)>, forgotten: Timestamp },
    #[event(name = "reminders")]
    Reminders { last: u64, reminders: Vec<(String, Reminder)> },
    #[event(name = "prepared")]
    Prepared { last: u64, held: Option<Preparation> },
    #[event(name = "deletion")]
    Deletion { at: Seq, marked: Seq },
    #[event(name = "sites")]
    Sites { clock: Clock },
    #[event(name = "activities")]
    Activities { last: u64, pending: Vec<(u64, PendingCall)> },
    /// Follows `Activities`.
    #[event(name = "waiters")]
    Waiters { waiters: Vec<(u64, Waiter)> },
    #[event(name = "metadata")]
    Metadata { inherited: Inherited },
    /// Follows `Activities`.
    #[event(name = "call-details")]
    CallDetails { details: Vec<(u64, Details)> },
    #[event(name = "imported")]
    Imported { imported: Imported },
    /// Follows `Outbox` and `Activities`.
    #[event(name = "waits")]
    Waits { waits: Vec<(Awaited, Wait)> },
    /// Follows `Outbox`.
    #[event(name = "outcomes")]
    Outcomes { outcomes: Vec<(u64, KeptOutcome)> },
    /// Follows `CallDetails`.
    #[event(name = "call-places")]
    CallPlaces { places: Vec<(u64, Place)> },
    /// Follows `Activities`.
    #[event(name = "delayed-calls")]
    DelayedCalls { numbers: Vec<u64> },
}

/// An encoded section: its name, version and fields.
pub(crate) type Packed = (String, u16, Bytes);

/// The highest delivery, reminder and call numbers assigned. If these are committed, so are all
/// lower ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct AssignedNumbers {
    pub(crate) delivery: u64,
    pub(crate) reminder: u64,
    pub(crate) call: u64,
}

/// An entity's system state. Allocates nothing until it has content.
#[derive(Debug, Default)]
pub(crate) struct SystemState {
    parts: Option<Box<Parts>>,
}

#[derive(Debug, Default)]
struct Parts {
    outbox: Outbox,
    inbox: Inbox,
    reminders: Reminders,
    activities: Activities,
    waits: Waits,
    prepared: Preparations,
    inherited: Inherited,
    deletion: Option<LastDeletion>,
    clock: Option<Box<Clock>>,
    imported: Option<Box<Imported>>,
}

impl SystemState {
    /// Returns whether nothing has ever been stored.
    pub(crate) fn is_empty(&self) -> bool {
        self.parts.is_none()
    }

    pub(crate) fn outbox(&self) -> Option<&Outbox> {
        self.parts.as_ref().map(|parts| &parts.outbox)
    }

    pub(crate) fn inbox(&self) -> Option<&Inbox> {
        self.parts.as_ref().map(|parts| &parts.inbox)
    }

    pub(crate) fn reminders(&self) -> Option<&Reminders> {
        self.parts.as_ref().map(|parts| &parts.reminders)
    }

    /// Returns the incomplete calls to activities, by number.
    pub(crate) fn calls(&self) -> &BTreeMap<u64, Counted<PendingCall>> {
        const NONE: &BTreeMap<u64, Counted<PendingCall>> = &BTreeMap::new();
        self.parts.as_ref().map_or(NONE, |parts| &parts.activities.pending)
    }

    pub(crate) fn waits(&self) -> &Waits {
        self.parts.as_ref().map_or(Waits::NONE, |parts| &parts.waits)
    }

    pub(crate) fn call_timetable(&self) -> Option<&Timetable> {
        self.parts.as_ref().map(|parts| &parts.activities.timetable)
    }

    /// Returns the receiver with the most pending deliveries, unless more calls are pending.
    pub(crate) fn blocking_receiver(&self) -> Option<&EntityId> {
        let (count, receiver) = self.outbox()?.longest_queue()?;
        (*count >= self.calls().len()).then_some(receiver)
    }

    /// Drops the replies to deliveries that were executed long ago.
    pub(crate) fn expire_replies(&mut self, now: Timestamp) {
        if let Some(parts) = &mut self.parts {
            parts.inbox.expire_replies(now);
        }
    }

    /// Returns the events that a multi-site entity has applied.
    pub(crate) fn clock(&self) -> Option<&Clock> {
        self.parts.as_ref()?.clock.as_deref()
    }

    pub(crate) fn clock_mut(&mut self) -> &mut Clock {
        self.parts.get_or_insert_default().clock.get_or_insert_default()
    }

    pub(crate) fn assigned_numbers(&self) -> AssignedNumbers {
        let last = |parts: &Parts| AssignedNumbers {
            delivery: parts.outbox.last(),
            reminder: parts.reminders.last(),
            call: parts.activities.last,
        };
        self.parts.as_deref().map(last).unwrap_or_default()
    }

    /// Returns the preparation of an undecided transaction, if any.
    pub(crate) fn held(&self) -> Option<&Preparation> {
        self.parts.as_ref()?.prepared.held.as_ref()
    }

    /// Drops the preparation, for a planted bug.
    pub(crate) fn forget_held(&mut self) {
        if let Some(parts) = &mut self.parts {
            parts.prepared.held = None;
        }
    }

    /// Returns the highest preparation number assigned.
    pub(crate) fn last_held(&self) -> u64 {
        self.parts.as_ref().map_or(0, |parts| parts.prepared.last)
    }

    /// Returns when the entity next has background work due: 0 for immediately, or `None` if it has
    /// none.
    pub(crate) fn due(&self) -> Option<Timestamp> {
        let parts = self.parts.as_ref()?;
        // A prepared entity must query the decision if it receives none.
        let due_now = !parts.outbox.is_empty() || parts.prepared.held.is_some();
        let timetables = [parts.reminders.timetable(), &parts.activities.timetable];
        let later = || timetables.into_iter().filter_map(Timetable::first).min();
        if due_now { Some(Timestamp(0)) } else { later() }
    }

    /// Applies an event that was written at `at`.
    pub(crate) fn apply(&mut self, event: Reserved, at: Timestamp, settings: &EntitySettings) {
        let Parts { outbox, inbox, reminders, activities, waits, prepared, .. } =
            &mut **self.parts.get_or_insert_default();
        match event {
            Reserved::Deliver { number, to, call, then } => {
                outbox.add(number, Pending { to, call, then, since: at });
            }
            // An ask cannot be retried, because its command has had a reply.
            Reserved::Undelivered { number, reason }
                if waits.get(Awaited::Ask(number)).is_none() =>
            {
                outbox.dead_letter(number, reason);
            }
            Reserved::Delivered { number } | Reserved::Undelivered { number, .. } => {
                outbox.remove(number);
                waits.end(Awaited::Ask(number));
            }
            Reserved::OutcomeKept { number, outcome } => outbox.keep(number, outcome),
            Reserved::Received { from, number, reply } => {
                if let SenderId::Entity(from) = &from
                    && let Some(retried) = retry::retried_by(from)
                {
                    outbox.discard_letter(retried);
                }
                inbox.add(from, LastDelivery { number, at, reply }, settings);
            }
            Reserved::Remind { name, id, due, every_ms, call } => {
                reminders.set(name, Reminder { id, due, every_ms, call });
            }
            Reserved::ReminderCancelled { name } => drop(reminders.remove(&name)),
            Reserved::Reminded { id, .. } => reminders.fired(id, at),
            Reserved::Prepared { number, id, attempt, patience_ms, events, reply } => {
                prepared.prepared(Preparation { number, id, attempt, patience_ms, events, reply });
            }
            Reserved::Decided { number, .. } => prepared.decided(number),
            Reserved::Deleted { .. } => {
                *reminders = Reminders::new(reminders.last(), Vec::new());
                outbox.drop_outcomes();
                activities.drop_results();
                waits.exclusive = None;
            }
            Reserved::StillDeleted {} | Reserved::Answered {} | Reserved::Absent {} => {}
            Reserved::Called { number, key, input } => activities.add(number, key, input, at),
            Reserved::CallFailed { number, attempt, is_delayed } => {
                activities.failed(number, attempt);
                activities.set_delayed(number, is_delayed);
            }
            Reserved::CallChanged { number, revision, stop } => {
                activities.change(number, revision, stop)
            }
            Reserved::CallEnded { number } => {
                activities.remove(number);
                waits.end(Awaited::Call(number));
            }
            Reserved::CallAwaited { number, waiter } => {
                self.add_wait(Awaited::Call(number), Wait { waiter, command: None });
            }
            Reserved::Waiting { awaited, wait } => self.add_wait(awaited, wait),
            Reserved::CallPlaced { number, place } => activities.place(number, place),
            Reserved::CallConfigured { number, options } => {
                activities.change_details(number, |it| it.options = options.or(it.options));
            }
            Reserved::CallCheckpointed { number, value } => {
                activities.change_details(number, |details| details.checkpoint = Some(value));
            }
            Reserved::CallsCancelled { numbers, after } => {
                for (number, revision) in numbers.into_iter().zip(after + 1..) {
                    activities.change(number, revision, Some(Stop::Cancelled));
                }
            }
        }
    }

    /// Encodes the system state for a snapshot.
    pub(crate) fn pack(&self) -> Result<Vec<Packed>, CodecError> {
        let Some(parts) = &self.parts else { return Ok(Vec::new()) };
        let Parts { outbox, inbox, reminders, activities, prepared, .. } = &**parts;
        let mut sections = vec![outbox.section(), inbox.section(), reminders.section()];
        if prepared.last > 0 {
            sections.push(prepared.section());
        }
        sections.extend((activities.last > 0).then(|| activities.section()));
        sections.extend(parts.waits.sections());
        sections.extend(
            [
                outbox.outcomes_section(),
                activities.details(),
                activities.places(),
                activities.delayed(),
            ]
            .into_iter()
            .flatten(),
        );
        let deletion = |LastDeletion { at, marked }| Section::Deletion { at, marked };
        sections.extend(parts.deletion.map(deletion));
        sections.extend(self.clock().map(|clock| Section::Sites { clock: clock.clone() }));
        sections.extend(self.metadata_section());
        sections.extend(self.import_section());
        let packed = sections.iter().map(|section| {
            let schema = section.schema();
            Ok((schema.name.to_owned(), schema.version, section.encode()?))
        });
        packed.collect()
    }

    /// Decodes the system state from a snapshot.
    pub(crate) fn unpack(packed: Vec<Packed>) -> Result<Self, CodecError> {
        let mut meta = SystemState::default();
        for (name, version, fields) in packed {
            for section in Section::decode(&name, version, &fields)? {
                let parts = meta.parts.get_or_insert_default();
                match section {
                    Section::Outbox { last, pending, dead, letters } => {
                        parts.outbox = Outbox::new(last, pending, dead, letters);
                    }
                    Section::Inbox { senders, forgotten } => {
                        parts.inbox = Inbox::new(senders, forgotten);
                    }
                    Section::Reminders { last, reminders } => {
                        parts.reminders = Reminders::new(last, reminders);
                    }
                    Section::Prepared { last, held } => {
                        parts.prepared = Preparations { last, held }
                    }
                    Section::Activities { last, pending } => {
                        parts.activities = Activities::new(last, pending);
                    }
                    Section::Waiters { waiters } => {
                        for (number, waiter) in waiters {
                            meta.add_wait(Awaited::Call(number), Wait { waiter, command: None });
                        }
                    }
                    Section::Waits { waits } => {
                        waits.into_iter().for_each(|(awaited, wait)| meta.add_wait(awaited, wait));
                    }
                    Section::Outcomes { outcomes } => {
                        outcomes.into_iter().for_each(|(number, it)| parts.outbox.keep(number, it));
                    }
                    Section::CallPlaces { places } => {
                        places
                            .into_iter()
                            .for_each(|(number, it)| parts.activities.place(number, it));
                    }
                    Section::DelayedCalls { numbers } => {
                        numbers.into_iter().for_each(|it| parts.activities.set_delayed(it, true));
                    }
                    Section::CallDetails { details } => {
                        for (number, stored) in details {
                            parts.activities.change_details(number, |details| *details = stored);
                        }
                    }
                    Section::Metadata { inherited } => parts.inherited = inherited,
                    Section::Imported { imported } => parts.imported = Some(Box::new(imported)),
                    Section::Sites { clock } => parts.clock = Some(Box::new(clock)),
                    Section::Deletion { at, marked } => {
                        parts.deletion = Some(LastDeletion { at, marked });
                    }
                }
            }
        }
        // A snapshot of release 0.1.0 can have a dead letter that was retried.
        if let Some(Parts { outbox, inbox, .. }) = meta.parts.as_deref_mut() {
            outbox.discard_letters(|number| retry::replacement(inbox, number).is_some());
        }
        Ok(meta)
    }
}

#[cfg(test)]
mod tests;
