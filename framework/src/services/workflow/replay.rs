//! The executor that runs a workflow's function through its history.

use std::{
    cell::{RefCell, RefMut},
    panic::{AssertUnwindSafe, catch_unwind},
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use bytes::Bytes;
use duractor_journal::{EntityId, Timestamp};
use futures_util::{FutureExt, future::LocalBoxFuture};
use tokio::task::coop::unconstrained;

use super::{
    definition::{CommandList, Workflow},
    execution::{End, Execution},
    flow::Flow,
    history::History,
    isolation::isolated,
    ledger::Ledger,
    record::{MAX_VALUE_BYTES, Record},
    steps::{Sites, StepOptions},
    waits::Source,
};
use crate::{
    codec::{CodecError, command::encode_reply},
    entity::erased_effect::panic_text,
};

/// The most polls that complete no step and take no signal. A function that needs more is in an
/// endless loop.
const MAX_POLLS: usize = 100_000;
/// How often a replay with [ties](super::ties) is repeated before its fault is believed.
const MAX_RETRIES: usize = 64;

type Function = LocalBoxFuture<'static, Result<Bytes, CodecError>>;

/// A [`Workflow`] with its type erased.
#[derive(Clone, Copy)]
pub(super) struct Code {
    pub(super) retention: Option<Duration>,
    activities: &'static [&'static str],
    signals: &'static [&'static str],
    start: fn(u16, Bytes, Flow) -> Function,
}

impl Code {
    pub(super) fn of<W: Workflow>() -> Self {
        let start = |version, input: Bytes, flow| {
            let run =
                async move { encode_reply::<W>(&W::decode(version, &input)?.run(flow).await) };
            // Otherwise `select!` would yield whenever the entity's task has used up its budget.
            unconstrained(run).boxed_local()
        };
        let (activities, signals) = (W::Activities::NAMES, W::Signals::NAMES);
        Self { retention: W::RETENTION, activities, signals, start }
    }
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

/// One execution of a workflow's function.
pub(super) struct Replay {
    code: Code,
    flow: Flow,
    function: Option<Function>,
    woken: Arc<Woken>,
    pub(super) ledger: Ledger,
}

impl Replay {
    /// Runs the function through a history, up to the first fault. Some code has `handled` that
    /// many of the records before.
    pub(super) fn new(code: Code, id: &EntityId, history: &History, handled: usize) -> Self {
        let run = |sites, ignores_ties| {
            let mut replay = Self::before(code, id, history);
            replay.execution().steps.sites = sites;
            replay.execution().ties.is_ignored = ignores_ties;
            replay.catch_up(history, (0, handled));
            replay
        };
        let try_once = |ignores_ties| {
            let replay = run(Sites::Trusted, ignores_ties);
            let is_misled = replay.execution().steps.sites == Sites::Misleading;
            if is_misled { run(Sites::Ignored, ignores_ties) } else { replay }
        };
        let first = try_once(false);
        let retries = (0..MAX_RETRIES).take_while(|_| first.may_be_mistaken());
        let matching =
            retries.map(|it| try_once(it % 2 == 0)).find(|it| it.execution().fault.is_none());
        let replay = matching.unwrap_or(first);
        replay.check_ties(history, handled, &[]);
        replay
    }

    /// Fails if the function has just created equal futures in a random order. It has run through
    /// the history, and then through the `later` records.
    pub(super) fn check_ties(&self, history: &History, handled: usize, later: &[Record]) {
        let mut ties = std::mem::take(&mut self.execution().ties.unchecked);
        ties.retain(|tie| !self.execution().ties.fixed.contains(&tie.offsets));
        if ties.is_empty() || !self.is_waiting() {
            return;
        }
        let id = self.execution().id.clone();
        let differs = |_| {
            let mut other = Self::before(self.code, &id, history);
            if self.execution().steps.sites == Sites::Ignored {
                other.execution().steps.sites = Sites::Ignored;
            }
            other.catch_up(history, (0, handled));
            later.iter().for_each(|record| other.feed(record, true));
            let others = std::mem::take(&mut other.execution().ties.unchecked);
            ties.iter().any(|a| others.iter().any(|b| a.at == b.at && a.offsets != b.offsets))
        };
        if (0..MAX_RETRIES).any(differs) {
            let reason = "several branches of a `select!` begin with equal steps on one line of \
                          code, so a replay cannot tell them apart; add `biased;` to it";
            return self.execution().fail(reason.to_owned(), None);
        }
        self.execution().ties.fixed.extend(ties.into_iter().map(|tie| tie.offsets));
    }

    /// Returns whether the function has missed a recorded step, and may have confused two futures.
    pub(super) fn may_be_mistaken(&self) -> bool {
        let execution = self.execution();
        execution.ties.has_any && execution.fault.as_ref().is_some_and(|fault| fault.step.is_some())
    }

    /// Returns an execution that has only the history's backlog.
    fn before(code: Code, id: &EntityId, History { backlog, records, .. }: &History) -> Self {
        let mut execution = Execution::new(id, backlog);
        let started = records.iter().find_map(|record| match record {
            Record::Started { at, .. } => Some(*at),
            _ => None,
        });
        execution.now = backlog.latest(started.filter(|_| backlog.len() > 0).unwrap_or_default());
        let mut ledger = Ledger::default();
        (ledger.signals, ledger.is_cancelled) = (backlog.signals(), backlog.cancellation.is_some());
        let flow = Flow {
            execution: Rc::new(RefCell::new(execution)),
            undo: Rc::default(),
            activities: code.activities,
            signals: code.signals,
            options: StepOptions::default(),
        };
        Self { code, flow, function: None, woken: Arc::default(), ledger }
    }

    /// Continues the function with the records from a position on.
    pub(super) fn catch_up(&mut self, history: &History, (from, handled): (usize, usize)) {
        self.execution().steps.last = history.last_step;
        self.execution().steps.expect(&history.records[from..]);
        self.execution().ties.expect(&history.records[from..]);
        for (position, record) in history.records.iter().enumerate().skip(from) {
            self.feed(record, position >= handled);
        }
    }

    pub(super) fn execution(&self) -> RefMut<'_, Execution> {
        self.flow.execution.borrow_mut()
    }

    /// Returns whether the function has neither failed nor ended.
    pub(super) fn is_waiting(&self) -> bool {
        let execution = self.execution();
        execution.fault.is_none() && execution.end.is_none()
    }

    /// Returns the first sleep if it is due by this time, and its number is at most `last_step`.
    pub(super) fn overdue(&self, now: Timestamp, last_step: u32) -> Option<u32> {
        let (due, step) = self.execution().waits.next_sleep()?;
        (self.is_waiting() && due <= now && step <= last_step).then_some(step)
    }

    /// Continues the function with one record, as far as it gets.
    pub(super) fn feed(&mut self, record: &Record, is_live: bool) {
        if let &Record::Elapsed { at, last_step } = record {
            while let Some(step) = self.overdue(at, last_step) {
                self.feed(&Record::Ended { at, step, result: Ok(Bytes::new()) }, is_live);
            }
            return;
        }
        self.ledger.add(record);
        let mut execution = self.flow.execution.borrow_mut();
        if execution.fault.is_some() {
            return;
        }
        if let Some(step) = record.step() {
            let does = if execution.end.is_some() { "returns" } else { "waits" };
            let missed = execution.steps.unmatched().next().filter(|it| it.step == step);
            let what = missed.map(|recorded| recorded.what.to_string());
            if let Some(what) = what {
                let reason = format!("workflow step {step} was {what}, but the code now {does}");
                execution.fail(reason, Some(step));
            }
            return;
        }
        execution.is_live = is_live;
        execution.receive(record, self.code.signals);
        drop(execution);
        if let Record::Started { version, input, .. } = record {
            self.function = Some((self.code.start)(*version, input.clone(), self.flow.clone()));
            self.woken.0.store(true, Relaxed);
        }
        let run = || catch_unwind(AssertUnwindSafe(|| self.run())).map_err(|it| panic_text(&*it));
        if let Err(reason) = isolated(run).and_then(|ran| ran) {
            self.execution().fail(reason, None);
        }
        self.execution().settle();
    }

    /// Polls the function until it ends or nothing that it awaits is ready.
    fn run(&mut self) -> Result<(), String> {
        let Some(mut function) = self.function.take() else { return Ok(()) };
        let waker = Waker::from(self.woken.clone());
        let start = std::ptr::from_ref(&*function).addr();
        let (state, mut idle) = (start..start + size_of_val(&*function), 0);
        while idle < MAX_POLLS {
            // A combinator that has yielded must first poll the rest of its futures.
            if !self.woken.0.load(Relaxed) {
                let Some(granted) = self.execution().waits.grant(self.ledger.is_revised) else {
                    self.function = Some(function);
                    let foreign =
                        "the workflow's code awaits a future that is not a step of its `Flow`";
                    let is_waiting = self.execution().waits.is_waiting();
                    return if is_waiting { Ok(()) } else { Err(foreign.into()) };
                };
                granted.wake();
            }
            self.woken.0.store(false, Relaxed);
            let (since, has_event) = {
                let waits = &self.execution().waits;
                (
                    waits.last,
                    matches!(waits.granted, Some((_, Source::Signal(_) | Source::Step(_)))),
                )
            };
            let polled = function.as_mut().poll(&mut Context::from_waker(&waker));
            let mut execution = self.execution();
            let Execution { waits, ties, is_live, .. } = &mut *execution;
            idle = if waits.granted.take().is_none() && has_event { 0 } else { idle + 1 };
            ties.settle(waits, since, &state, *is_live);
            if let Poll::Ready(reply) = polled {
                let reply = reply.map_err(|error| error.to_string())?;
                if reply.len() > MAX_VALUE_BYTES {
                    return Err(format!(
                        "the workflow's output exceeds the limit of {MAX_VALUE_BYTES} bytes"
                    ));
                }
                execution.end.get_or_insert(End::Returned(reply));
            }
            if execution.end.is_some() || execution.fault.is_some() {
                return Ok(());
            }
        }
        Err("the workflow's code is in a loop that waits for nothing".to_owned())
    }
}

impl Drop for Replay {
    fn drop(&mut self) {
        // A compensation can hold the flow that holds it. The application's destructors must not
        // fail the command of another run.
        let _ = catch_unwind(AssertUnwindSafe(|| self.function = None));
        // Dropping a rollback adds a compensation.
        while !self.flow.undo.borrow().is_empty() {
            let _ = catch_unwind(AssertUnwindSafe(|| drop(self.flow.undo.take())));
        }
    }
}
