//! The attempts of one activity for which a graceful shutdown waits.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use tokio::sync::Notify;

use crate::support::task::until;

#[derive(Default)]
pub(super) struct Drain {
    is_closed: AtomicBool,
    closed: Notify,
    unrecorded: AtomicUsize,
    emptied: Notify,
}

/// A guard for an attempt, from its start until its outcome is committed.
pub(super) struct Unrecorded<'a>(&'a Drain);

impl Drop for Unrecorded<'_> {
    fn drop(&mut self) {
        if self.0.unrecorded.fetch_sub(1, SeqCst) == 1 {
            self.0.emptied.notify_waiters();
        }
    }
}

impl Drain {
    /// Registers an attempt. Returns `None` if the shutdown has begun.
    pub(super) fn enter(&self) -> Option<Unrecorded<'_>> {
        // Count first, so that a concurrent shutdown either sees the attempt or prevents it.
        self.unrecorded.fetch_add(1, SeqCst);
        let guard = Unrecorded(self);
        (!self.is_closed.load(SeqCst)).then_some(guard)
    }

    /// Prevents further attempts, and notifies the running ones.
    pub(super) fn close(&self) {
        self.is_closed.store(true, SeqCst);
        self.closed.notify_waiters();
    }

    /// Waits until the shutdown begins.
    pub(super) async fn closed(&self) {
        until(&self.closed, || self.is_closed.load(SeqCst).then_some(())).await;
    }

    /// Waits until the outcome of every attempt is committed.
    pub(super) async fn emptied(&self) {
        until(&self.emptied, || (self.unrecorded.load(SeqCst) == 0).then_some(())).await;
    }
}
