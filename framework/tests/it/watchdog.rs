//! Tests that application code which blocks a runtime thread is reported while it does.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::{
    fmt::{Debug, Write},
    sync::{Arc, Condvar, Mutex},
    time::Duration,
};

use duractor::{Command, Context, Effect, Event, EventSourced, Handle, Persist};
use tracing::{Dispatch, Level, Metadata, Subscriber, field::Field, span};

use crate::common::{World, finish};

/// A subscriber that collects the fields of warnings.
#[derive(Default)]
struct Warnings {
    lines: Mutex<Vec<String>>,
    added: Condvar,
}

impl Warnings {
    /// Blocks the thread until a warning is logged.
    fn block(&self) {
        let lines = self.lines.lock().unwrap();
        let limit = Duration::from_secs(30);
        drop(self.added.wait_timeout_while(lines, limit, |lines| lines.is_empty()).unwrap());
    }
}

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == Level::WARN
    }

    fn event(&self, event: &tracing::Event<'_>) {
        let mut line = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            write!(line, "{field}={value:?} ").unwrap();
        });
        self.lines.lock().unwrap().push(line);
        self.added.notify_all();
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

struct Slow(Arc<Warnings>);

#[derive(Event)]
struct Crunched;

#[derive(Command)]
#[command(reply = ())]
struct Crunch {
    in_side_effect: bool,
}

impl EventSourced for Slow {
    const KIND: &'static str = "slow";
    type State = ();
    type Event = Crunched;
    type Commands = (Crunch,);

    fn apply((): &mut (), _: &Crunched) {}
}

impl Handle<Crunch> for Slow {
    fn handle(&self, (): &(), crunch: Crunch, _: &Context) -> Effect<Self, ()> {
        let warnings = self.0.clone();
        if !crunch.in_side_effect {
            warnings.block();
            return Effect::reply(());
        }
        let side_effect = async move |_: duractor::SideEffectContext| {
            warnings.block();
            Ok(())
        };
        Self::persist(Crunched).then(side_effect).no_reply()
    }
}

/// Runs a command that blocks the runtime's only thread until a warning is logged, and returns the
/// warning.
async fn warning(in_side_effect: bool) -> String {
    let warnings = Arc::new(Warnings::default());
    // While there is only one subscriber, `tracing` lets the first thread that reaches a log
    // statement decide whether it is enabled, and that may be another test's.
    let _second = Dispatch::new(Warnings::default());
    let _default = tracing::dispatcher::set_default(&Dispatch::new(warnings.clone()));
    let node = World::new().builder().register(Slow(warnings.clone())).start().await.unwrap();
    node.entity::<Slow>("one").unwrap().ask(Crunch { in_side_effect }).await.unwrap();
    finish(node).await;
    let lines = warnings.lines.lock().unwrap();
    let [line] = &lines[..] else { panic!("{lines:?}") };
    for part in ["blocking a runtime thread", "entity=slow/one", "command=\"Crunch\""] {
        assert!(line.contains(part), "{line}");
    }
    line.clone()
}

#[tokio::test(start_paused = true)]
async fn blocking_handler_is_reported_while_it_blocks() {
    assert!(warning(false).await.contains("handler"));
}

#[tokio::test(start_paused = true)]
async fn blocking_side_effect_is_reported_while_it_blocks() {
    assert!(warning(true).await.contains("side effect"));
}
