//! Waiting for a condition, and boxed futures that keep generic code small.

use std::{
    pin::{Pin, pin},
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{sync::Notify, task::JoinHandle};

/// Waits until `check` returns `Some`. Calls it immediately and again after every notification.
pub async fn until<T>(changed: &Notify, check: impl Fn() -> Option<T>) -> T {
    loop {
        let mut changed = pin!(changed.notified());
        // Register before checking, so that a change between the check and the wait is not missed.
        changed.as_mut().enable();
        if let Some(found) = check() {
            return found;
        }
        changed.await;
    }
}

/// Spawns a boxed future. Boxing keeps Tokio's task code from being compiled for each future type.
pub fn spawn<T: Send + 'static>(work: BoxFuture<'static, T>) -> JoinHandle<T> {
    tokio::spawn(work)
}

/// A boxed future that keeps a large `async fn` from being compiled in its callers' crates.
///
/// The body of an `async fn`, and everything it awaits, is compiled again in every crate that polls
/// it. If a non-generic `#[inline(never)]` function returns the future as a `Boxed`, the body is
/// compiled once, in the crate that defines it.
///
/// Unlike [`BoxFuture`], this type is `Sync`, so awaiting it does not remove that auto trait from
/// the caller's future. The mutex is there only for that purpose and is never locked.
#[must_use = "futures do nothing unless they are awaited"]
pub struct Boxed<'a, T>(Mutex<BoxFuture<'a, T>>);

impl<'a, T> Boxed<'a, T> {
    /// Boxes `future`.
    pub fn new(future: impl Future<Output = T> + Send + 'a) -> Self {
        Self(Mutex::new(Box::pin(future)))
    }
}

impl<T> Future for Boxed<'_, T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        self.get_mut().0.get_mut().as_mut().poll(cx)
    }
}
