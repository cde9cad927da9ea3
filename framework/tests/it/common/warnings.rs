//! Capturing the warnings that a test's thread logs.

use std::{
    fmt::{Debug, Write},
    sync::Condvar,
};

use tracing::{Dispatch, Level, Metadata, Subscriber, field::Field, span};

use super::*;

/// A subscriber that collects the fields of warnings.
#[derive(Default)]
pub struct Warnings {
    pub lines: Mutex<Vec<String>>,
    added: Condvar,
}

impl Warnings {
    /// Collects this thread's warnings until the second result is dropped.
    pub fn capture() -> (Arc<Self>, (DefaultGuard, Dispatch)) {
        let warnings = Arc::new(Self::default());
        // While there is only one subscriber, `tracing` lets the first thread that reaches a log
        // statement decide whether it is enabled, and that may be another test's.
        let second = Dispatch::new(Self::default());
        let guard = tracing::dispatcher::set_default(&Dispatch::new(warnings.clone()));
        (warnings, (guard, second))
    }

    /// Blocks the thread until a warning is logged.
    pub fn block(&self) {
        let lines = self.lines.lock().unwrap();
        let limit = secs(30);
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
