//! Tracks a shard's singletons on this node, so that a handoff or a shutdown can wait for them to
//! finish. The running attempts of activities count as singletons here.
//!
//! They finish while the node still owns the shard, so no other node runs them at the same time and
//! their last commands still get replies.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use crate::support::task::{deadline, until};

/// The number of running singletons of a shard, and whether they were asked to finish.
#[derive(Default)]
pub(crate) struct SingletonTracker {
    inner: Mutex<Inner>,
    /// Notified on every change.
    changed: Notify,
}

#[derive(Default)]
struct Inner {
    running: usize,
    /// The number of callers waiting for the singletons to finish.
    endings: usize,
    /// The first waiter's deadline, which later waiters share. A singleton that missed the shutdown
    /// deadline therefore does not delay each handoff that the shutdown causes.
    by: Option<Instant>,
}

impl SingletonTracker {
    fn change<T>(&self, change: impl FnOnce(&mut Inner) -> T) -> T {
        let changed = change(&mut self.inner.lock());
        self.changed.notify_waiters();
        changed
    }

    /// Waits until a singleton may start. It counts as running until the returned guard is dropped.
    pub(crate) async fn begin(self: &Arc<Self>) -> Running {
        self.begin_beside(false).await
    }

    /// Like [`begin`](Self::begin). Work that the running ones may need in order to finish, which
    /// `is_needed` says, starts for as long as there are any.
    pub(crate) async fn begin_beside(self: &Arc<Self>, is_needed: bool) -> Running {
        let begin = || {
            let mut inner = self.inner.lock();
            let free = inner.endings == 0 || is_needed && inner.running > 0;
            inner.running += usize::from(free);
            free.then(|| Running(self.clone()))
        };
        until(&self.changed, begin).await
    }

    /// Returns whether the singletons were asked to finish.
    pub(crate) fn is_ending(&self) -> bool {
        self.inner.lock().endings > 0
    }

    /// Returns whether singletons are still finishing and the deadline has not passed.
    pub(crate) fn are_finishing(&self) -> bool {
        let inner = self.inner.lock();
        inner.running > 0 && inner.by.is_some_and(|by| Instant::now() < by)
    }

    /// Waits until the singletons are asked to finish.
    pub(crate) async fn ending(&self) {
        until(&self.changed, || self.is_ending().then_some(())).await;
    }

    /// Asks the singletons to finish within the given time. None can start until the returned guard
    /// is dropped.
    pub(crate) fn end(self: &Arc<Self>, within: Duration) -> Ending {
        let new = deadline(within);
        let by = self.change(|inner| {
            inner.endings += 1;
            *inner.by.get_or_insert(new)
        });
        Ending { runs: self.clone(), by }
    }
}

/// A guard for one running singleton.
pub(crate) struct Running(Arc<SingletonTracker>);

impl Drop for Running {
    fn drop(&mut self) {
        let mut inner = self.0.inner.lock();
        inner.running -= 1;
        let is_awaited = inner.endings > 0;
        drop(inner);
        if is_awaited {
            self.0.changed.notify_waiters();
        }
    }
}

/// A guard that asks a shard's singletons to finish for as long as it exists.
pub(crate) struct Ending {
    runs: Arc<SingletonTracker>,
    by: Instant,
}

impl Ending {
    /// Waits until the singletons have finished. Returns `false` if the deadline passes first.
    pub(crate) async fn finished(&self) -> bool {
        let none = || (self.runs.inner.lock().running == 0).then_some(());
        timeout_at(self.by, until(&self.runs.changed, none)).await.is_ok()
    }
}

impl Drop for Ending {
    fn drop(&mut self) {
        self.runs.change(|inner| {
            inner.endings -= 1;
            if inner.endings == 0 {
                inner.by = None;
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn no_singleton_starts_while_finishing() {
        let runs = Arc::new(SingletonTracker::default());
        let running = runs.begin().await;
        assert!(runs.ending().now_or_never().is_none());
        let ending = runs.end(Duration::from_secs(5));
        assert!(runs.ending().now_or_never().is_some());
        assert!(runs.begin().now_or_never().is_none());
        assert!(ending.finished().now_or_never().is_none());
        drop(running);
        assert!(ending.finished().await && runs.begin().now_or_never().is_none());
        drop(ending);
        assert!(runs.begin().now_or_never().is_some(), "singletons resume if the shard stays");
    }

    #[tokio::test(start_paused = true)]
    async fn overlapping_stops_share_one_deadline() {
        let (runs, began) = (Arc::new(SingletonTracker::default()), Instant::now());
        let _running = runs.begin().await;
        let node = runs.end(Duration::from_secs(5));
        assert!(!node.finished().await);
        let hand_over = runs.end(Duration::from_secs(5));
        assert!(!hand_over.finished().await);
        assert!(began.elapsed() < Duration::from_secs(6));
        drop((node, hand_over));
        assert!(!runs.end(Duration::from_secs(5)).finished().await);
        assert!(began.elapsed() >= Duration::from_secs(10), "a later stop gets a new deadline");
    }
}
