//! The handling of one command: a replay, the new event, and the effect of the steps that follow.

use std::{borrow::Cow, collections::BTreeMap, mem, sync::Arc, time::Duration};

use bytes::Bytes;
use duractor_journal::Timestamp;

use super::{
    commands::{Answered, Resume},
    history::{Action, History, Record},
    progress::Work,
    replay::{Code, Replay},
};
use crate::{
    codec::command::Command,
    entity::{
        context::Context,
        erased::Events,
        erased_effect::ErasedEffect,
        system_state::{
            Call, SystemRequest, Then, When,
            activities::{CallFilter, Stop},
        },
    },
};

/// The name of the run's only reminder.
const REMINDER: &str = "resume";
/// The delay after a fault until the run is recovered, and so quarantined.
const FAULT_DELAY: Duration = Duration::from_secs(1);

/// Returns the effect of a new event or, without one, of the time that has passed.
pub(super) fn take(
    code: Code,
    history: &History,
    event: Option<Record>,
    context: &Context,
) -> ErasedEffect {
    let mut turn = Turn::default();
    if let Some(end) = &history.end {
        return if end.is_err() { turn.stop() } else { ErasedEffect::default() };
    }
    let mut history = Cow::Borrowed(history);
    if history.must_restart {
        turn.restart(code, history.to_mut(), context);
    }
    let mut replay = Replay::new(code, context.id(), &history);
    // The result of a discarded step must not reach the function, nor stay in the history.
    let is_discarded = |event: &Record| match (event, turn.records.first()) {
        (Record::Ended { step, .. }, Some(Record::Restarted { discarded })) => {
            discarded.contains(step)
        }
        _ => false,
    };
    let is_resumed = event.is_none();
    let mut event = event.filter(|event| !is_discarded(event));
    loop {
        // A new sleep must be recorded before it ends.
        let is_due = |(due, step): &(Timestamp, u32)| {
            is_resumed && *due <= context.now() && *step <= history.last_step
        };
        let due = || replay.progress().next_sleep().filter(is_due);
        let slept = |(_, step)| Record::Ended { at: context.now(), step, result: Ok(Bytes::new()) };
        let is_faulty = replay.progress().fault.is_some();
        let Some(record) = event.take().or_else(|| due().filter(|_| !is_faulty).map(slept)) else {
            break;
        };
        replay.feed(&record);
        turn.records.push(record);
    }
    if replay.progress().fault.is_some() {
        // The event is kept, and the recovery that follows finds the fault again.
        turn.remind(Some(context.now().plus(FAULT_DELAY)));
        return ErasedEffect { passivate: true, ..turn.into_effect() };
    }
    turn.begin_steps(&replay, &history, context);
    let sleep = replay.progress().next_sleep().filter(|_| replay.reply.is_none());
    turn.remind(sleep.map(|(due, _)| due));
    turn.records.extend(replay.reply.take().map(|reply| Record::Finished { reply }));
    turn.into_effect()
}

/// Returns the effect that ends a run without its function.
pub(super) fn terminate(reason: String) -> ErasedEffect {
    Turn { records: vec![Record::Terminated { reason }], requests: Vec::new() }.stop()
}

#[derive(Default)]
struct Turn {
    records: Vec<Record>,
    requests: Vec<SystemRequest>,
}

impl Turn {
    /// Discards the steps that do not match the code.
    fn restart(&mut self, code: Code, history: &mut History, context: &Context) {
        let replay = Replay::new(code, context.id(), history);
        let progress = replay.progress();
        // After any other fault, such as a panic, the steps that were not reached may be right.
        let mut discarded = Vec::from_iter(progress.fault.as_ref().and_then(|fault| fault.step));
        if let [first] = discarded[..] {
            let unmatched = progress.expected.iter().flatten().map(|recorded| recorded.step);
            discarded.extend(unmatched.filter(|step| *step != first));
        }
        let calls = history.steps(Action::Call).filter(|(step, _)| discarded.contains(step));
        self.requests.extend(calls.map(|(_, number)| cancel_call(number)));
        let record = Record::Restarted { discarded };
        history.apply(&record);
        self.records.push(record);
    }

    /// Records the new steps, and requests their work.
    fn begin_steps(&mut self, replay: &Replay, history: &History, context: &Context) {
        // Cancellations come last, because they would take numbers from the calls after them.
        let mut cancellations = mem::take(&mut self.requests);
        let mut calls: BTreeMap<_, _> = history.steps(Action::Call).collect();
        let mut numbers = context.numbers;
        for (step, what, work) in mem::take(&mut replay.progress().new) {
            let number = match work {
                Work::Call(input) => {
                    let key = Some(history.call_key(context.id(), &self.records, &what));
                    self.requests.push(SystemRequest::Call { key, input });
                    numbers.call += 1;
                    calls.insert(step, numbers.call);
                    numbers.call
                }
                Work::Ask(to, call) => {
                    let then = Then { command: Answered::NAME.into(), version: Answered::VERSION };
                    self.requests.push(SystemRequest::Deliver { to, call, then: Some(then) });
                    numbers.delivery += 1;
                    numbers.delivery
                }
                Work::Sleep(due) => due.0,
                Work::CancelCall(step) => {
                    cancellations.extend(calls.get(&step).copied().map(cancel_call));
                    0
                }
                Work::Nothing => 0,
            };
            self.records.push(Record::Began { step, what, number });
        }
        self.requests.append(&mut cancellations);
    }

    /// Sets or cancels the reminder.
    fn remind(&mut self, due: Option<Timestamp>) {
        let name = REMINDER.to_owned();
        let Some(due) = due else {
            return self.requests.push(SystemRequest::CancelReminder { name });
        };
        let call =
            Call { command: Resume::NAME.into(), version: Resume::VERSION, payload: Bytes::new() };
        self.requests.push(SystemRequest::Remind { name, when: When::At(due), every_ms: 0, call });
    }

    /// Cancels all calls and the reminder.
    fn stop(mut self) -> ErasedEffect {
        self.requests.push(SystemRequest::CancelCalls(CallFilter(Arc::new(|_| true))));
        self.remind(None);
        self.into_effect()
    }

    fn into_effect(self) -> ErasedEffect {
        let Self { records, requests } = self;
        ErasedEffect { events: Events::many(records), requests, ..ErasedEffect::default() }
    }
}

fn cancel_call(number: u64) -> SystemRequest {
    SystemRequest::ChangeCall { number, stop: Some(Stop::Cancelled) }
}
