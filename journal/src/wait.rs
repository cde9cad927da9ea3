//! Waiting for a condition.

use std::pin::pin;

use tokio::sync::Notify;

/// Waits until `look` returns `Some`. Calls it immediately and again after every notification.
pub async fn until<T>(changed: &Notify, look: impl Fn() -> Option<T>) -> T {
    loop {
        let mut changed = pin!(changed.notified());
        // Register before checking, so that a change between the check and the wait is not missed.
        changed.as_mut().enable();
        if let Some(found) = look() {
            return found;
        }
        changed.await;
    }
}
