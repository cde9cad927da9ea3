//! The handling of one command: the time that has passed, the new event, and the effect of the steps
//! that follow.

use std::{borrow::Cow, mem, time::Duration};

use bytes::Bytes;
use duractor_journal::EntityId;

use super::{
    batch::{Batch, MAX_PER_TURN},
    commands::Adopt,
    ending,
    execution::End,
    history::{self, History},
    keys,
    owned::Ownership,
    policy::{Cause, ClosePolicy, Owned, WorkId},
    record::{REFUSED, Record, Recorded, StepError, StepResult},
    replay::{Code, Replay},
    requests::{self, cancel_call, deliver, then},
    steps::{Planned, Room, Work},
    suspended,
};
use crate::entity::{
    context::Context,
    erased_effect::ErasedEffect,
    system_state::{SystemRequest, activities::CallKey},
};

/// The delay after a fault until the run is recovered, and so quarantined.
const FAULT_DELAY: Duration = Duration::from_secs(1);

pub(super) struct Turn<'a> {
    code: Code,
    context: &'a Context,
    /// The history that the function runs on. It is a copy after a restart or a continuation.
    history: Cow<'a, History>,
    replay: Replay,
    pub(super) batch: Batch<'a>,
    /// How many of the batch's records the history has.
    applied: usize,
    /// How many records at the end no code had handled before this turn.
    unhandled: usize,
    room: Room,
    /// How many more steps the turn may cancel, and updates it may answer.
    chores: usize,
    /// The number of the promise that the turn has made.
    promise: Option<u64>,
    has_continued: bool,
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
            batch: Batch::new(&history.ownership, context),
            applied: 0,
            unhandled: 0,
            room: Room::default(),
            chores: MAX_PER_TURN,
            promise: None,
            has_continued: false,
        };
        if history.must_restart {
            turn.restart();
        }
        let ledger = &turn.replay.ledger;
        if ledger.has_started && !ledger.is_revised {
            turn.feed(Record::Revised { seed: None });
        }
        if turn.replay.ledger.is_cancelled {
            turn.watch_cancellation();
        }
        turn.pass_time();
        turn.continue_as_new();
        turn
    }

    /// Ends the steps that end by themselves, and repeats a cancellation that is being ignored.
    fn pass_time(&mut self) {
        let at = self.context.now();
        for _ in 0..MAX_PER_TURN {
            let has_room = self.replay.execution().steps.has_room();
            let refused = self.replay.ledger.refused.first().filter(|_| self.replay.is_waiting());
            let refused = refused.map(|step| (*step, Err(StepError::LimitReached)));
            let next = refused.or_else(|| Some((self.overdue()?, Ok(Bytes::new()))));
            let Some((step, result)) = next.filter(|_| has_room) else { break };
            self.feed(Record::Ended { at, step, result });
        }
        if self.is_behind() {
            self.feed(Record::Elapsed { at, last_step: self.history.last_step });
        }
        let due = self.replay.execution().waits.next_repetition();
        if let Some((_, ignored)) = due.filter(|(due, _)| *due <= at && self.replay.is_waiting()) {
            self.feed(Record::CancelledAgain { at, ignored });
        }
    }

    /// Returns the next sleep that has ended. A new step must be recorded before it ends.
    fn overdue(&self) -> Option<u32> {
        self.replay.overdue(self.context.now(), self.history.last_step)
    }

    /// Returns whether a deadline has passed that the function has not seen yet.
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
        self.feed(Record::Revised { seed: Some(seed.unwrap_or_else(|| keys::first_seed(at))) });
        self.feed(Record::Started { at, version, input });
    }

    /// Continues the function with a new event.
    pub(super) fn feed(&mut self, record: Record) {
        self.replay.feed(&record, true);
        self.batch.records.push(record);
        self.unhandled += 1;
    }

    /// Cancels the run, or whatever has left its shield since an earlier cancellation.
    pub(super) fn cancel(&mut self) {
        if self.replay.ledger.is_cancelled {
            return self.replay.execution().cancel_unshielded();
        }
        self.watch_cancellation();
        self.feed(Record::Cancelled { at: self.context.now() });
        self.batch.begin_sweep(Cause::Cancellation);
    }

    /// Begins to count how often the function ignores its cancellation.
    fn watch_cancellation(&mut self) {
        if self.replay.execution().waits.ignored.is_none() {
            self.feed(Record::Watched { ignored: 0 });
        }
    }

    /// Makes the command with this name wait for a promise, and returns that promise's number.
    pub(super) fn promise(&mut self, command: &str) -> u64 {
        let [call, wait] = requests::promise(command);
        let number = self.batch.request(call);
        self.batch.request(wait);
        *self.promise.insert(number)
    }

    /// Continues the function with the result of a call or a delivery, if that is still a step.
    pub(super) fn end_step(&mut self, id: WorkId, result: StepResult) {
        if let Some(step) = self.replay.ledger.step(id) {
            self.feed(Record::Ended { at: self.context.now(), step, result });
        }
    }

    /// Ends the step of a child that can no longer send its result.
    pub(super) fn lose_child(&mut self, child: &EntityId) {
        let is_it = |it: &EntityId| (it.kind(), it.key()) == (child.kind(), child.local_key());
        let mut steps = self.replay.execution().stoppable();
        steps.retain(|(_, it)| it.child.as_ref().is_some_and(is_it));
        for (step, ..) in steps {
            let Some(id) = self.replay.ledger.work(step) else { continue };
            self.end_step(id, Err(StepError::ChildTerminated(ending::ERASED.to_owned())));
            self.batch.release(id);
        }
    }

    /// Applies the records so far to a copy of the history, and runs the function on that.
    fn replace_history(&mut self, record: Record) {
        let is_new = matches!(record, Record::Continued { .. });
        self.batch.records.push(record);
        if let Cow::Borrowed(history) = self.history {
            self.history = Cow::Owned(history.without_ownership());
        }
        let history = self.history.to_mut();
        self.batch.records[self.applied..].iter().for_each(|record| history.apply(record));
        let handled = if is_new { 0 } else { history.handled() };
        self.replay = Replay::new(self.code, self.context.id(), history, handled);
        self.applied = self.batch.records.len();
        self.unhandled = history.records.len() - handled;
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
        let step_of = |number| self.replay.ledger.step(WorkId::Call(number));
        let is_pending = |it: &Recorded| step_of(it.number) == Some(it.step);
        let calls = steps.filter(|it| is_pending(it) && discarded.contains(&it.step));
        self.batch.changes_of_calls.extend(calls.map(|call| cancel_call(call.number)));
        self.replace_history(Record::Restarted { discarded });
    }

    /// Takes the function's end, unless something must come first.
    fn take_end(&mut self, is_wanted: impl Fn(&End) -> bool) -> Option<End> {
        let execution = self.replay.execution();
        execution.end.as_ref().filter(|end| execution.fault.is_none() && is_wanted(end))?;
        drop(execution);
        self.record_work();
        if self.replay.execution().has_unrecorded() || self.batch.is_sweeping() {
            return None;
        }
        ending::own_steps(&self.replay, &mut self.batch, Cause::End);
        self.replay.execution().end.take()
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
        let keys = &self.replay.ledger.keys;
        let kept = keys.kept_seed(self.history.restarts);
        let seed = kept.unwrap_or_else(|| keys.seed_from(self.key("", 0)));
        let least = u32::from(self.replay.execution().knows_cancellation);
        let ignored = self.replay.execution().waits.ignored.map(|ignored| ignored.max(least));
        self.batch.records.extend(ignored.map(|ignored| Record::Watched { ignored }));
        self.batch.records.extend(kept.map(|_| Record::SeedKept { counts: Vec::new() }));
        self.has_continued = true;
        let (at, version, input) = (self.context.now(), call.version, call.payload);
        self.replace_history(Record::Continued { at, version, input, seed, consumed });
    }

    fn key(&self, name: &str, digest: u64) -> CallKey {
        self.replay.ledger.keys.key(self.context.id(), self.history.restarts, (name, digest))
    }

    /// Records as much as fits of what the function has asked for, and requests that work.
    fn record_work(&mut self) {
        let new = self.replay.execution().steps.take_new(&mut self.room);
        new.into_iter().for_each(|(step, planned)| self.record_step(step, planned));
        let is_queued = self.replay.execution().steps.has_new();
        if is_queued
            && self.batch.records.last() != Some(&Record::Queued {})
            && !planted!(QueueUnmarked)
        {
            self.batch.records.push(Record::Queued {});
        }
        let ties = mem::take(&mut self.replay.execution().ties.new);
        if !ties.is_empty() {
            self.batch.records.push(Record::Ordered { ties });
        }
        // Everything else may follow from a step that is still queued.
        if is_queued {
            return;
        }
        while self.chores > 0 && (self.cancel_step() || self.answer_update()) {
            self.chores -= 1;
        }
        let progress = self.replay.execution().progress.take();
        let changed = progress.filter(|json| self.history.progress() != Some(json));
        self.batch.records.extend(changed.map(|json| Record::Progressed { json }));
        self.batch.sweep(|id| self.replay.ledger.step(id).is_some());
    }

    /// Passes a cancellation on to the next child or call. Returns `false` if there is none.
    fn cancel_step(&mut self) -> bool {
        let is_abandoned = |step| {
            let owned = self.replay.ledger.work(step).and_then(|id| self.batch.owned(id));
            owned.is_none_or(|it| it.policy == ClosePolicy::Abandon)
        };
        let next = self.replay.execution().next_to_cancel(is_abandoned);
        let Some((step, child)) = next else { return false };
        if let Some(id) = self.replay.ledger.work(step) {
            self.batch.cancel(id.number(), child);
        }
        self.batch.records.push(Record::ChildCancelled { step });
        true
    }

    /// Sends the next reply to an update. Returns `false` if there is none, or it does not fit.
    fn answer_update(&mut self) -> bool {
        let answers = &mut self.replay.execution().answers;
        let bytes = |reply: &Option<Bytes>| reply.as_ref().map_or(0, Bytes::len);
        let next = answers.first_entry().filter(|it| self.room.take(0, bytes(it.get())));
        let Some((number, reply)) = next.map(|it| it.remove_entry()) else { return false };
        self.promise.take_if(|promise| *promise == number);
        self.batch.changes_of_calls.push(requests::keep_promise(number, &reply));
        self.batch.records.push(Record::Replied { number });
        true
    }

    fn record_step(&mut self, step: u32, planned: Planned) {
        let Planned { mut what, input, site, work, options } = planned;
        if self.replay.ledger.keys.has_seed() {
            what.digest = input;
        }
        let policy = options.policy.unwrap_or_default();
        let owned = |child| Owned { child, policy, is_shielded: false };
        let number = match work {
            Work::Call(input) => {
                let key = match &options.key {
                    Some(key) => keys::given(self.context.id(), &what.name, key),
                    None => self.key(&what.name, what.digest),
                };
                let number = self.batch.request(SystemRequest::Call { key: Some(key), input });
                if let Some(options) = options.call {
                    self.batch.request(SystemRequest::Configure(options));
                }
                if policy != ClosePolicy::Abandon {
                    self.batch.own(WorkId::Call(number), owned(None));
                }
                number
            }
            Work::Ask(to, call) => {
                self.batch.request(SystemRequest::Deliver { to, call, then: then() })
            }
            Work::Child(to, call) => {
                let seed = self.replay.ledger.keys.seed_from(self.key(&what.name, what.digest));
                let adopt = Adopt(seed, call.version, call.payload);
                let number = self.batch.request(deliver(to.clone(), &adopt, then()));
                self.batch.own(WorkId::Child(number), owned(Some(to)));
                number
            }
            Work::Sleep(due) => due.0,
            Work::CancelCall(step) => {
                let call = self.replay.ledger.work(step);
                self.batch.changes_of_calls.extend(call.map(|it| cancel_call(it.number())));
                0
            }
            Work::Patch(after) => after,
            Work::Refused => REFUSED,
        };
        let record = Record::Taken { step, what, number, input, site };
        self.replay.ledger.add(&record);
        self.batch.records.push(record);
    }

    /// Returns the request for the run's next turn.
    fn next_turn(&self) -> SystemRequest {
        let mut execution = self.replay.execution();
        let has_work = execution.end.is_some()
            || execution.has_unrecorded()
            || self.batch.is_sweeping()
            || !self.replay.ledger.refused.is_empty();
        if has_work {
            return requests::resume_after(Duration::ZERO);
        }
        let due = [execution.waits.next_sleep(), execution.waits.next_repetition()];
        requests::resume(due.into_iter().flatten().map(|(due, _)| due).min())
    }

    pub(super) fn finish(mut self) -> ErasedEffect {
        self.continue_as_new();
        let later = &self.batch.records[self.applied..];
        self.replay.check_ties(&self.history, self.history.handled(), later);
        let is_faulty = self.replay.execution().fault.is_some();
        let returned = self.take_end(|end| matches!(end, End::Returned(_)));
        let has_ended = returned.is_some();
        if let Some(End::Returned(reply)) = returned {
            let parent = history::parent(self.history.records.iter().chain(&self.batch.records));
            self.batch.records.push(Record::Finished { reply: reply.clone() });
            ending::finish(self.code, &mut self.batch, parent, reply);
            // The requests of an end see only the promises of earlier batches.
            self.batch.changes_of_calls.extend(self.promise.map(cancel_call));
        } else if is_faulty {
            // The events are kept, and the recovery that follows finds the fault again.
            if self.unhandled > 0 {
                self.batch.records.push(Record::Stalled { records: self.unhandled as u32 });
            }
            self.batch.request(requests::resume_after(FAULT_DELAY));
        } else {
            self.record_work();
            let next_turn = self.next_turn();
            self.batch.request(next_turn);
        }
        let Self { history, replay, batch, .. } = self;
        if let Cow::Borrowed(history) = history
            && !has_ended
            && !is_faulty
        {
            let added = batch.records.iter().filter(|record| !Ownership::is_changed_by(record));
            suspended::suspend(replay, history, added.cloned().collect());
        }
        ErasedEffect { passivate: is_faulty, ..batch.into_effect() }
    }
}
