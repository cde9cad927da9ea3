//! Turning a run's events into the entries of its timeline.

use std::collections::BTreeMap;

use bytes::Bytes;
use duractor_journal::{EntityId, Seq, Timestamp};
use serde_json::Value;

use super::{
    commands::{Adopt, Resume, WorkflowStatus},
    entry::{Entry, EntryKind, StepOutcome},
    record::{Action, REFUSED, Record, Recorded, StepError, StepResult},
};
use crate::{
    codec::{
        Shape,
        command::Command,
        event::Event,
        shape::render::{RenderError, malformed},
    },
    entity::{
        activity_result::ActivityFailure,
        system_state::{Call, Reserved},
    },
    services::{inspect::EventInfo, schemas::StoredSchemas},
};

/// The most failed attempts that an entry lists.
const MAX_FAILURES: usize = 5;
const WITHHELD: &str = "(withheld)";

type Rendered = Result<Value, RenderError>;

/// The entries of a page, while its events and later ones are added.
pub(super) struct Narration {
    kind: String,
    /// The shapes, if payloads may be shown.
    schemas: Option<StoredSchemas>,
    /// The events from here on only complete the entries before them.
    end: Option<Seq>,
    entries: Vec<Entry>,
    /// The indexes of the entries without a result, by step.
    open: BTreeMap<u32, usize>,
    /// The indexes of the calls that have not ended, by their own numbers.
    calls: BTreeMap<u64, usize>,
    /// The indexes of the commands and children whose deliveries have not been read, by number.
    deliveries: BTreeMap<u64, usize>,
}

impl Narration {
    pub(super) fn new(kind: &str, schemas: Option<StoredSchemas>, end: Option<Seq>) -> Self {
        let (entries, open, calls, deliveries) = Default::default();
        Self { kind: kind.to_owned(), schemas, end, entries, open, calls, deliveries }
    }

    pub(super) fn has_open_steps(&self) -> bool {
        !(self.open.is_empty() && self.calls.is_empty() && self.deliveries.is_empty())
    }

    /// Returns the entries. `is_current` says whether the run's newest event was added.
    pub(super) fn finish(mut self, is_current: bool) -> Vec<Entry> {
        if !is_current {
            self.close(StepOutcome::Unknown, |_| true);
        }
        self.entries
    }

    /// Adds the next event. One that this release cannot decode is left out.
    pub(super) fn add(&mut self, event: &EventInfo) {
        let Some(contents) = &event.contents else { return };
        let (name, version, payload) = (&event.name, event.version, &contents.payload);
        if event.is_system {
            let decoded = Reserved::decode(name, version, payload).unwrap_or_default();
            decoded.into_iter().for_each(|it| self.add_system(event, it));
        } else {
            let decoded = Record::decode(name, version, payload).unwrap_or_default();
            decoded.into_iter().for_each(|it| self.add_record(event, it));
        }
    }

    fn add_record(&mut self, event: &EventInfo, record: Record) {
        use EntryKind as Kind;
        match &record {
            Record::Ended { step, result, .. } => self.end_step(*step, event.timestamp, result),
            Record::Elapsed { at, last_step } => {
                let is_due = |(step, index): &(&u32, &usize)| {
                    *step <= last_step && self.entries[**index].due.is_some_and(|due| due <= *at)
                };
                for step in Vec::from_iter(self.open.iter().filter(is_due).map(|it| *it.0)) {
                    self.end_step(step, event.timestamp, &Ok(Bytes::new()));
                }
            }
            Record::Restarted { discarded } => self.discard(discarded),
            Record::Finished { .. } | Record::Terminated { .. } | Record::Continued { .. } => {
                self.close(StepOutcome::Dropped, |_| true);
            }
            _ => {}
        }
        if !self.is_on_page(event) {
            return;
        }
        if let Some(step) = record.recorded() {
            return self.begin_step(event, step);
        }
        let new = |kind| Entry::new(event.seq, event.timestamp, kind);
        let with_input = |mut entry: Entry, name: &str, version: u16, payload: &[u8]| {
            let render = |it: &StoredSchemas| it.command_json(&self.kind, name, version, payload);
            entry.input = shown(&self.schemas, &mut entry.message, render);
            entry
        };
        let with_result = |kind, render: &dyn Fn(&StoredSchemas) -> Rendered| {
            let mut entry = new(kind);
            entry.result = shown(&self.schemas, &mut entry.message, render);
            entry
        };
        let with_reason = |kind, text| Entry { message: Some(self.visible(text)), ..new(kind) };
        let entry = match record {
            Record::Started { version, input, .. } => {
                with_input(new(Kind::Started), "start", version, &input)
            }
            Record::Continued { version, input, .. } => {
                with_input(new(Kind::Continued), "start", version, &input)
            }
            Record::Signalled { name, version, payload, .. } => {
                let entry = Entry { name: Some(name.clone()), ..new(Kind::Signal) };
                with_input(entry, &name, version, &payload)
            }
            Record::Requested { name, version, payload, .. } => {
                let entry = Entry { name: Some(name.clone()), ..new(Kind::Update) };
                with_input(entry, &name, version, &payload)
            }
            Record::CancelledAgain { .. } => new(Kind::Slowed),
            Record::Finished { reply } => {
                with_result(Kind::Finished, &|schemas| output(schemas, &self.kind, &reply))
            }
            Record::Progressed { json } => {
                with_result(Kind::Progress, &|_| serde_json::from_str(&json).map_err(malformed))
            }
            Record::Terminated { reason } => with_reason(Kind::Terminated, reason),
            Record::RestartRequested { reason } => with_reason(Kind::Restarted, reason),
            Record::Adopted { parent, .. } => Entry { entity: Some(parent), ..new(Kind::Parent) },
            Record::ChildCancelled { step } => {
                let is_call =
                    self.open.get(&step).is_some_and(|at| self.entries[*at].kind == Kind::Call);
                let kind = if is_call { Kind::CallCancelled } else { Kind::ChildCancelled };
                Entry { step: Some(step), ..new(kind) }
            }
            Record::Cancelled { .. } => new(Kind::Cancelled),
            Record::Stalled { .. } => new(Kind::Stalled),
            _ => return,
        };
        self.entries.push(entry);
    }

    fn begin_step(&mut self, event: &EventInfo, Recorded { step, what, number, .. }: Recorded) {
        let (kind, by_number) = match what.action {
            Action::Call => (EntryKind::Call, Some(&mut self.calls)),
            Action::Ask => (EntryKind::Command, Some(&mut self.deliveries)),
            Action::Child => (EntryKind::Child, Some(&mut self.deliveries)),
            Action::Sleep => (EntryKind::Sleep, None),
            Action::CancelCall => (EntryKind::CallCancelled, None),
            Action::Patch => (EntryKind::Patch, None),
        };
        let (index, is_executed) = (self.entries.len(), number != REFUSED);
        if let Some(indexes) = by_number.filter(|_| is_executed) {
            indexes.insert(number, index);
        }
        self.open.extend(what.action.has_result().then_some((step, index)));
        self.entries.push(Entry {
            step: Some(step),
            due: (kind == EntryKind::Sleep && is_executed).then_some(Timestamp(number)),
            outcome: what.action.has_result().then_some(StepOutcome::Pending),
            name: Some(what.name).filter(|name| !name.is_empty() && kind != EntryKind::Child),
            ..Entry::new(event.seq, event.timestamp, kind)
        });
    }

    fn end_step(&mut self, step: u32, at: Timestamp, result: &StepResult) {
        use ActivityFailure::{Exhausted, Rejected};
        let Some(index) = self.open.remove(&step) else { return };
        let entry = &mut self.entries[index];
        let is_attempt = matches!(
            result,
            Ok(_) | Err(StepError::ReplyLost | StepError::Activity(Rejected(_) | Exhausted(_)))
        );
        entry.attempts += u32::from(is_attempt && entry.kind == EntryKind::Call);
        entry.ended = Some(at);
        entry.outcome = Some(StepOutcome::Completed);
        let kind = entry.entity.as_ref().map_or(self.kind.as_str(), EntityId::kind);
        match result {
            Ok(_) if entry.kind == EntryKind::Sleep => {}
            Ok(reply) => {
                let is_child = entry.kind == EntryKind::Child;
                let render = |schemas: &StoredSchemas| match is_child {
                    true => output(schemas, kind, reply),
                    false => schemas.reply_json(kind, reply),
                };
                entry.result = shown(&self.schemas, &mut entry.message, render);
            }
            Err(error) => {
                // The text from the application follows the first colon.
                let text = error.to_string();
                let cause = text.split_once(": ").filter(|_| self.schemas.is_none());
                let withheld = cause.map(|(cause, _)| format!("{cause}: {WITHHELD}"));
                entry.message = Some(withheld.unwrap_or(text));
                entry.outcome = Some(StepOutcome::Failed);
            }
        }
    }

    fn add_system(&mut self, event: &EventInfo, system: Reserved) {
        match system {
            Reserved::Called { number, input, .. } => {
                let Some(index) = self.calls.get(&number) else { return };
                let entry = &mut self.entries[*index];
                let render = |it: &StoredSchemas| input_json(it, &self.kind, &input);
                entry.input = shown(&self.schemas, &mut entry.message, render);
            }
            Reserved::CallFailed { number, attempt, .. } => {
                let Some(index) = self.calls.get(&number) else { return };
                let error = self.visible(attempt.error);
                let entry = &mut self.entries[*index];
                entry.attempts += 1;
                entry.failures.push((event.timestamp, error));
                if entry.failures.len() > MAX_FAILURES {
                    entry.failures.remove(0);
                }
            }
            Reserved::CallEnded { number } => {
                self.calls.remove(&number);
            }
            Reserved::Deliver { number, to, call, .. } => {
                let Some(index) = self.deliveries.remove(&number) else { return };
                let entry = &mut self.entries[index];
                let render = |it: &StoredSchemas| input_json(it, to.kind(), &call);
                entry.input = shown(&self.schemas, &mut entry.message, render);
                entry.name = entry.name.take().map(|_| call.command);
                entry.entity = Some(to);
            }
            // The reminder is set for the first sleep that the function still waits for.
            Reserved::Remind { due, call, .. } if call.command == Resume::NAME => {
                self.close(StepOutcome::Dropped, |entry| entry.due.is_some_and(|it| it < due));
            }
            Reserved::ReminderCancelled { .. } => {
                self.close(StepOutcome::Dropped, |entry| entry.due.is_some());
            }
            Reserved::Deleted { .. } => {
                self.close(StepOutcome::Dropped, |_| true);
                let entry = Entry::new(event.seq, event.timestamp, EntryKind::Deleted);
                if self.is_on_page(event) {
                    self.entries.push(entry);
                }
            }
            _ => {}
        }
    }

    fn is_on_page(&self, event: &EventInfo) -> bool {
        self.end.is_none_or(|end| event.seq < end)
    }

    /// Gives an outcome to the selected steps that have no result.
    fn close(&mut self, outcome: StepOutcome, selects: impl Fn(&Entry) -> bool) {
        self.open.retain(|_, index| {
            let entry = &mut self.entries[*index];
            let is_closed = selects(entry);
            if is_closed {
                entry.outcome = Some(outcome);
            }
            !is_closed
        });
    }

    /// Marks the steps that a restart discards. One that has a result keeps its outcome, because
    /// its work was done.
    fn discard(&mut self, steps: &[u32]) {
        self.close(StepOutcome::Discarded, |it| it.step.is_some_and(|step| steps.contains(&step)));
    }

    fn visible(&self, text: String) -> String {
        if self.schemas.is_some() { text } else { WITHHELD.to_owned() }
    }
}

/// Renders a value if payloads may be shown. If that fails, `message` gets the reason.
fn shown(
    schemas: &Option<StoredSchemas>,
    message: &mut Option<String>,
    render: impl FnOnce(&StoredSchemas) -> Rendered,
) -> Option<Value> {
    render(schemas.as_ref()?).map_err(|error| *message = Some(error.to_string())).ok()
}

/// Renders the input of a call, a command or a child.
fn input_json(schemas: &StoredSchemas, kind: &str, call: &Call) -> Rendered {
    if call.command != Adopt::NAME {
        return schemas.command_json(kind, &call.command, call.version, &call.payload);
    }
    let Adopt(_, version, input) = Adopt::decode(call.version, &call.payload).map_err(malformed)?;
    schemas.command_json(kind, "start", version, &input)
}

/// Renders a workflow's output. Every release has recorded its shape as a part of the reply to
/// `Status`, so this wraps the output in `WorkflowStatus::Finished`.
fn output(schemas: &StoredSchemas, kind: &str, reply: &[u8]) -> Rendered {
    let ((_, version), value): ((&str, u16), _) =
        postcard::take_from_bytes(reply).map_err(malformed)?;
    // An output that is empty or stored as JSON needs no shape.
    Shape::of::<()>().reply_to_json(value).or_else(|_| {
        let tag = ("status", version, WorkflowStatus::Finished(()));
        let tag = postcard::to_stdvec(&tag).map_err(malformed)?;
        let mut status = schemas.reply_json(kind, &[&tag[..], value].concat())?;
        Ok(status.get_mut("Finished").map(Value::take).unwrap_or_default())
    })
}
