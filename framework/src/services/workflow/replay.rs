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
};

use bytes::Bytes;
use duractor_journal::EntityId;
use futures_util::{FutureExt, future::LocalBoxFuture};
use tokio::task::coop::unconstrained;

use super::{
    definition::{CommandList, Workflow},
    flow::Flow,
    history::{History, Record},
    progress::{MAX_VALUE_BYTES, Progress},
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
        Self { activities: W::Activities::NAMES, signals: W::Signals::NAMES, start }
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
    /// The function's encoded output.
    pub(super) reply: Option<Bytes>,
}

impl Replay {
    /// Runs the function through a history, up to the first fault.
    pub(super) fn new(code: Code, id: &EntityId, history: &History) -> Self {
        let flow = Flow {
            progress: Rc::new(RefCell::new(Progress::new(id, history))),
            undo: Rc::default(),
            activities: code.activities,
            signals: code.signals,
        };
        let mut replay = Self { code, flow, function: None, woken: Arc::default(), reply: None };
        history.records.iter().for_each(|record| replay.feed(record));
        replay
    }

    pub(super) fn progress(&self) -> RefMut<'_, Progress> {
        self.flow.progress.borrow_mut()
    }

    /// Continues the function with one event, as far as it gets.
    pub(super) fn feed(&mut self, record: &Record) {
        if self.progress().fault.is_some() {
            return;
        }
        if let Record::Began { step, what, .. } = record {
            let mut progress = self.progress();
            if progress.expected.front().is_some_and(|it| it.iter().any(|it| it.step == *step)) {
                let does = if self.reply.is_some() { "returns" } else { "waits" };
                progress.fail(
                    format!("workflow step {step} was {what}, but the code now {does}"),
                    None,
                );
            }
            return;
        }
        self.progress().receive(record);
        if let Record::Started { version, input, .. } = record {
            self.function = Some((self.code.start)(*version, input.clone(), self.flow.clone()));
            self.woken.0.store(true, Relaxed);
        }
        let ran = catch_unwind(AssertUnwindSafe(|| self.run()))
            .unwrap_or_else(|panic| Err(format!("the workflow panicked: {}", panic_text(&*panic))));
        if let Err(reason) = ran {
            self.progress().fail(reason, None);
        }
    }

    /// Polls the function until it returns or nothing that it awaits is ready.
    fn run(&mut self) -> Result<(), String> {
        let Some(mut function) = self.function.take() else { return Ok(()) };
        let waker = Waker::from(self.woken.clone());
        for _ in 0..MAX_POLLS {
            // A combinator that has yielded must first poll the rest of its futures.
            if !self.woken.0.load(Relaxed) {
                let Some(granted) = self.progress().grant() else {
                    self.function = Some(function);
                    let foreign =
                        "the workflow's code awaits a future that is not a step of its `Flow`";
                    return if self.progress().is_waiting() { Ok(()) } else { Err(foreign.into()) };
                };
                granted.wake();
            }
            self.woken.0.store(false, Relaxed);
            let polled = function.as_mut().poll(&mut Context::from_waker(&waker));
            self.progress().granted = None;
            if let Poll::Ready(reply) = polled {
                let reply = reply.map_err(|error| error.to_string())?;
                if reply.len() > MAX_VALUE_BYTES {
                    return Err(format!(
                        "the workflow's output exceeds the limit of {MAX_VALUE_BYTES} bytes"
                    ));
                }
                self.reply = Some(reply);
                return Ok(());
            }
            if self.progress().fault.is_some() {
                return Ok(());
            }
        }
        Err("the workflow's code is in a loop that waits for nothing".to_owned())
    }
}

impl Drop for Replay {
    fn drop(&mut self) {
        // A compensation can hold the flow that holds it.
        self.flow.undo.take();
    }
}
