//! The handling of one command: the time that has passed, the new event, and the effect of the steps
//! that follow.

use std::{borrow::Cow, mem, time::Duration};

use bytes::Bytes;
use duractor_journal::EntityId;

use super::{
    commands::{Adopt, CancelChild},
    committed::on_commit,
    execution::End,
    history::{self, History},
    record::{Action, REFUSED, REVISED_LEVEL, Record, Recorded, StepError, StepResult},
    replay::{Code, Replay},
    requests::{self, cancel_call, deliver, then},
    steps::{Planned, Work},
    suspended,
};
use crate::entity::{
    context::Context,
    erased::Events,
    erased_effect::ErasedEffect,
    error::{AskError, UNKNOWN_LEVEL},
    system_state::{AssignedNumbers, SystemRequest, activities::CallKey},
};

/// The delay after a fault until the run is recovered, and so quarantined.
const FAULT_DELAY: Duration = Duration::from_secs(1);
/// The most sleeps that one turn ends, and the most children that it cancels.
pub(super) const MAX_PER_TURN: usize = 256;

pub(super) struct Turn<'a> {
    code: Code,
    context: &'a Context,
    /// The history that the function runs on. It is a copy after a restart or a continuation.
    history: Cow<'a, History>,
    replay: Replay,
    records: Vec<Record>,
    /// How many of these records the history has.
    applied: usize,
    /// How many records at the end no code had handled before this turn.
    unhandled: usize,
    requests: Vec<SystemRequest>,
    /// They come last, because they would take numbers from the calls after them.
    cancellations: Vec<SystemRequest>,
    numbers: AssignedNumbers,
    has_continued: bool,
    /// Whether some member's release could not read the new records.
    needs_upgrade: bool,
}

impl<'a> Turn<'a> {
    /// Brings the function up to the present. A deadline that has passed thus precedes the command,
    /// although its reminder may be late.
    pub(super) fn begin(code: Code, history: &'a History, context: &'a Context) -> Self {
        let mut turn = Self {
            code,
            context,
            history: Cow::Borrowed(history),
            replay: suspended::resume(code, context.id(), history),
            records: Vec::new(),
            applied: 0,
            unhandled: 0,
            requests: Vec::new(),
            cancellations: Vec::new(),
            numbers: context.numbers,
            has_continued: false,
            needs_upgrade: false,
        };
        if history.must_restart {
            turn.restart();
        }
        let ledger = &turn.replay.ledger;
        if ledger.has_started() && !ledger.is_revised && context.level >= REVISED_LEVEL {
            turn.feed(Record::Revised { seed: None });
        }
        for _ in 0..MAX_PER_TURN {
            let has_room = turn.replay.execution().steps.has_room();
            let Some((step, result)) = turn.overdue().filter(|_| has_room) else { break };
            turn.feed(Record::Ended { at: context.now(), step, result });
        }
        turn.continue_as_new();
        turn
    }

    /// Returns the next step that ends by itself. A new step must be recorded before it ends.
    fn overdue(&self) -> Option<(u32, StepResult)> {
        let mut execution = self.replay.execution();
        if execution.fault.is_some() || execution.end.is_some() {
            return None;
        }
        if let Some(step) = self.replay.ledger.refused.first() {
            return Some((*step, Err(StepError::LimitReached)));
        }
        let (due, step) = execution.waits.next_sleep()?;
        let is_due = due <= self.context.now() && step <= self.history.last_step;
        is_due.then(|| (step, Ok(Bytes::new())))
    }

    /// Returns whether more deadlines have passed than one turn can handle.
    pub(super) fn is_behind(&self) -> bool {
        self.overdue().is_some()
    }

    pub(super) fn replay(&self) -> &Replay {
        &self.replay
    }

    pub(super) fn has_returned(&self) -> bool {
        let execution = self.replay.execution();
        matches!(execution.end, Some(End::Returned(_))) && execution.fault.is_none()
    }

    /// Starts the function. A run that is not a child takes its seed from the time.
    pub(super) fn start(&mut self, (version, input): (u16, Bytes), seed: Option<CallKey>) {
        let at = self.context.now();
        let own = (self.context.level >= REVISED_LEVEL).then(|| u128::from(at.0).to_be_bytes());
        match seed.or(own) {
            Some(seed) => self.feed(Record::Revised { seed: Some(seed) }),
            // A run without a seed keeps random keys, so only an earlier release justifies one.
            None => self.needs_upgrade |= self.context.level == UNKNOWN_LEVEL,
        }
        self.feed(Record::Started { at, version, input });
    }

    /// Continues the function with a new event.
    pub(super) fn feed(&mut self, record: Record) {
        self.replay.feed(&record, true);
        self.records.push(record);
        self.unhandled += 1;
    }

    /// Continues the function with the result of a call or a delivery, if that is still a step.
    pub(super) fn end_step(&mut self, (action, number): (Action, u64), result: StepResult) {
        if let Some(step) = self.replay.ledger.step(action, number) {
            self.feed(Record::Ended { at: self.context.now(), step, result });
        }
    }

    /// Ends the step of a child that can no longer send its result.
    pub(super) fn lose_child(&mut self, child: &EntityId) {
        let is_it = |it: &EntityId| (it.kind(), it.key()) == (child.kind(), child.local_key());
        let step = self.replay.execution().children.iter().find(|it| is_it(it.1)).map(|it| *it.0);
        if let Some(step) = step {
            let result = Err(StepError::ChildTerminated("it was erased".to_owned()));
            self.feed(Record::Ended { at: self.context.now(), step, result });
        }
    }

    /// Applies the records so far to a copy of the history, and runs the function on that.
    fn replace_history(&mut self, record: Record) {
        let is_new = matches!(record, Record::Continued { .. });
        self.records.push(record);
        let history = self.history.to_mut();
        self.records[self.applied..].iter().for_each(|record| history.apply(record));
        let handled = if is_new { 0 } else { history.handled() };
        self.replay = Replay::new(self.code, self.context.id(), history, handled);
        (self.applied, self.unhandled) = (self.records.len(), history.records.len() - handled);
    }

    /// Discards the steps that do not match the code.
    fn restart(&mut self) {
        let execution = self.replay.execution();
        // After any other fault, such as a panic, the steps that were not reached may be right.
        let mut discarded = Vec::from_iter(execution.fault.as_ref().and_then(|fault| fault.step));
        if let [first] = discarded[..] {
            let unmatched = execution.steps.unmatched().map(|recorded| recorded.step);
            discarded.extend(unmatched.filter(|step| *step != first));
        }
        drop(execution);
        let steps = self.history.records.iter().filter_map(Record::recorded);
        let ledger = &self.replay.ledger;
        let is_pending = |it: &Recorded| ledger.step(Action::Call, it.number) == Some(it.step);
        let calls = steps.filter(|it| is_pending(it) && discarded.contains(&it.step));
        self.cancellations.extend(calls.map(|call| cancel_call(call.number)));
        self.replace_history(Record::Restarted { discarded });
    }

    /// Takes the function's end, unless something must come first.
    fn take_end(&mut self, is_wanted: impl Fn(&End) -> bool) -> Option<End> {
        let mut execution = self.replay.execution();
        let is_ready = execution.fault.is_none() && execution.cancelling.len() <= MAX_PER_TURN;
        let end = execution.end.take_if(|end| is_ready && is_wanted(end))?;
        drop(execution);
        self.record_work();
        Some(end)
    }

    /// Begins a new history if the function has asked for that. A turn does so only once.
    fn continue_as_new(&mut self) {
        let may = !self.has_continued && self.replay.execution().steps.has_room();
        let Some(End::Continued(call)) = self.take_end(|it| may && matches!(it, End::Continued(_)))
        else {
            return;
        };
        let consumed = mem::take(&mut self.replay.execution().waits.consumed);
        let consumed = consumed.into_iter().map(|(name, count)| (name.to_owned(), count)).collect();
        let (at, seed) = (self.context.now(), self.key("", 0));
        let (version, input) = (call.version, call.payload);
        self.has_continued = true;
        self.needs_upgrade |= !self.replay.ledger.is_revised;
        self.replace_history(Record::Continued { at, version, input, seed, consumed });
    }

    fn key(&self, name: &str, digest: u64) -> CallKey {
        self.replay.ledger.key(self.context.id(), self.history.restarts, (name, digest))
    }

    /// Records what the function has asked for, and requests that work.
    fn record_work(&mut self) {
        let new = self.replay.execution().steps.take_new();
        new.into_iter().for_each(|(step, planned)| self.record_step(step, planned));
        for _ in 0..MAX_PER_TURN {
            let mut execution = self.replay.execution();
            let Some(step) = execution.cancelling.pop_first() else { break };
            let child = execution.children.get(&step).cloned().zip(self.replay.ledger.number(step));
            if let Some((child, number)) = child {
                self.requests.push(deliver(child, &CancelChild(number), then()));
                self.numbers.delivery += 1;
            }
            self.records.push(Record::ChildCancelled { step });
        }
        let progress = self.replay.execution().progress.take();
        // An earlier release could not read the record, and would quarantine the run.
        let progress = progress.filter(|_| self.replay.ledger.is_revised);
        let changed = progress.filter(|json| self.history.progress() != Some(json));
        self.records.extend(changed.map(|json| Record::Progressed { json }));
    }

    fn record_step(&mut self, step: u32, Planned { mut what, input, site, work }: Planned) {
        if self.replay.ledger.seed.is_some() {
            what.digest = input;
        }
        let is_new_kind = matches!(work, Work::Child(..) | Work::Refused);
        self.needs_upgrade |= is_new_kind && !self.replay.ledger.is_revised;
        let number = match work {
            Work::Call(input) => {
                let key = Some(self.key(&what.name, what.digest));
                self.requests.push(SystemRequest::Call { key, input });
                self.numbers.call += 1;
                self.numbers.call
            }
            Work::Ask(to, call) => {
                self.requests.push(SystemRequest::Deliver { to, call, then: then() });
                self.numbers.delivery += 1;
                self.numbers.delivery
            }
            Work::Child(to, call) => {
                let adopt = Adopt(self.key(&what.name, what.digest), call.version, call.payload);
                self.requests.push(deliver(to, &adopt, then()));
                self.numbers.delivery += 1;
                self.numbers.delivery
            }
            Work::Sleep(due) => due.0,
            Work::CancelCall(step) => {
                self.cancellations.extend(self.replay.ledger.number(step).map(cancel_call));
                0
            }
            Work::Patch(after) => after,
            Work::Refused => REFUSED,
        };
        let record = match self.replay.ledger.is_revised {
            true => Record::Taken { step, what, number, input, site },
            false => Record::Began { step, what, number },
        };
        self.replay.ledger.add(&record);
        self.records.push(record);
    }

    /// Returns the request for the run's next turn.
    fn next_turn(&self) -> SystemRequest {
        let mut execution = self.replay.execution();
        let has_work = execution.end.is_some()
            || !execution.cancelling.is_empty()
            || !self.replay.ledger.refused.is_empty();
        match has_work {
            true => requests::resume_after(Duration::ZERO),
            false => requests::resume(execution.waits.next_sleep().map(|(due, _)| due)),
        }
    }

    pub(super) fn finish(mut self) -> ErasedEffect {
        self.continue_as_new();
        let is_faulty = self.replay.execution().fault.is_some();
        let returned = self.take_end(|end| matches!(end, End::Returned(_)));
        let has_ended = returned.is_some();
        if let Some(End::Returned(reply)) = returned {
            let parent = history::parent(self.history.records.iter().chain(&self.records));
            self.requests.extend(requests::ending(self.code, parent, Ok(reply.clone())));
            self.records.push(Record::Finished { reply });
        } else if is_faulty {
            // The events are kept, and the recovery that follows finds the fault again.
            if self.replay.ledger.is_revised && self.unhandled > 0 {
                self.records.push(Record::Stalled { records: self.unhandled as u32 });
            }
            self.requests.push(requests::resume_after(FAULT_DELAY));
        } else {
            self.record_work();
            self.requests.push(self.next_turn());
        }
        if self.needs_upgrade {
            let error = AskError::needs_level(REVISED_LEVEL, self.context.level);
            let requests = vec![SystemRequest::Invalid(error)];
            return ErasedEffect { requests, ..ErasedEffect::default() };
        }
        let Self { history, replay, records, mut requests, cancellations, .. } = self;
        if let Cow::Borrowed(history) = history
            && !has_ended
            && !is_faulty
        {
            suspended::suspend(replay, history, records.clone());
        }
        requests.extend(cancellations);
        let (after, events) = (on_commit(&records), Events::many(records));
        ErasedEffect { events, requests, after, passivate: is_faulty, ..ErasedEffect::default() }
    }
}
