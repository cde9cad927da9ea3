//! Keeping a workflow's function from Tokio's timers and tasks, which a replay cannot reproduce.

use std::cell::RefCell;

use tokio::runtime::{Builder, Runtime};

/// A runtime that is never run and has no drivers, so that creating a timer or a socket panics.
struct Inert(Option<Runtime>);

impl Drop for Inert {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

thread_local! {
    static INERT: RefCell<Inert> = const { RefCell::new(Inert(None)) };
}

/// Calls `poll`, which returns the text of its panic if it has one. Fails with the reason for a
/// quarantine.
pub(super) fn isolated<T>(poll: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    let runtime = INERT.with_borrow_mut(|inert| inert.0.take());
    let inert = Inert(runtime.or_else(|| Builder::new_current_thread().build().ok()));
    let entered = inert.0.as_ref().map(Runtime::enter);
    let polled = poll();
    drop(entered);
    if inert.0.as_ref().is_some_and(|runtime| runtime.metrics().num_alive_tasks() > 0) {
        return Err("the workflow's code spawns a task; use an activity or a child".to_owned());
    }
    INERT.set(inert);
    polled.map_err(|panic| match panic.contains("timers are disabled") {
        true => {
            "the workflow's code uses a Tokio timer; use `Flow::sleep` or `Flow::timeout`".into()
        }
        false => format!("the workflow panicked: {panic}"),
    })
}
