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
use duractor_journal::EntityId;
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
    steps::Sites,
};
use crate::{
    codec::{CodecError, command::encode_reply},
    entity::erased_effect::panic_text,
};

/// The most polls after one event. A function that needs more is in an endless loop.
const MAX_POLLS: usize = 100_000;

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
        let run = |sites| {
            let mut replay = Self::empty(code, id);
            replay.execution().steps.sites = sites;
            replay.catch_up(history, (0, handled));
            replay
        };
        let replay = run(Sites::Trusted);
        let is_misled = replay.execution().steps.sites == Sites::Misleading;
        if is_misled { run(Sites::Ignored) } else { replay }
    }

    fn empty(code: Code, id: &EntityId) -> Self {
        let flow = Flow {
            execution: Rc::new(RefCell::new(Execution::new(id))),
            undo: Rc::default(),
            activities: code.activities,
            signals: code.signals,
        };
        let (woken, ledger) = Default::default();
        Self { code, flow, function: None, woken, ledger }
    }

    /// Continues the function with the records from a position on.
    pub(super) fn catch_up(&mut self, history: &History, (from, handled): (usize, usize)) {
        self.execution().steps.last = history.last_step;
        self.execution().steps.expect(&history.records[from..]);
        for (position, record) in history.records.iter().enumerate().skip(from) {
            self.feed(record, position >= handled);
        }
    }

    pub(super) fn execution(&self) -> RefMut<'_, Execution> {
        self.flow.execution.borrow_mut()
    }

    /// Continues the function with one record, as far as it gets.
    pub(super) fn feed(&mut self, record: &Record, is_live: bool) {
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
    }

    /// Polls the function until it ends or nothing that it awaits is ready.
    fn run(&mut self) -> Result<(), String> {
        let Some(mut function) = self.function.take() else { return Ok(()) };
        let waker = Waker::from(self.woken.clone());
        for _ in 0..MAX_POLLS {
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
            let polled = function.as_mut().poll(&mut Context::from_waker(&waker));
            let mut execution = self.execution();
            execution.waits.granted = None;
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
