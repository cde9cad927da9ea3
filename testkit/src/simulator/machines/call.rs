//! Calls on a process that may freeze or end at any moment.

use std::time::Duration;

use tokio::{sync::Notify, time::timeout};

/// Makes a call on a process. Returns `None` if the process ends first or does not reply within
/// `time_limit`. `changed` must be notified whenever the process resumes or ends.
pub async fn call_process<T>(
    changed: &Notify,
    is_frozen: impl Fn() -> bool,
    is_dead: impl Fn() -> bool,
    time_limit: Duration,
    call: impl Future<Output = T>,
) -> Option<T> {
    while is_frozen() {
        changed.notified().await;
    }
    let mut call = std::pin::pin!(timeout(time_limit, call));
    let reply = loop {
        let changed = changed.notified();
        if is_dead() {
            return None;
        }
        tokio::select! {
            biased;
            () = changed => {}
            reply = &mut call => break reply.ok()?,
        }
    };
    // A frozen process's reply is not delivered until it resumes.
    while is_frozen() {
        changed.notified().await;
    }
    (!is_dead()).then_some(reply)
}
