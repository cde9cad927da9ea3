//! A shard's singletons on this node, for whoever waits until they have finished: before the shard goes to
//! another node, and before this node shuts down.
//!
//! They finish while the node owns the shard, so that no other node runs them meanwhile, and whatever they
//! still ask is answered.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use crate::support::task::{deadline, until};

/// How many singletons of a shard run, and whether they are to finish.
#[derive(Default)]
pub(crate) struct Runs {
    inner: Mutex<Inner>,
    /// Woken at every change.
    changed: Notify,
}

#[derive(Default)]
struct Inner {
    running: usize,
    /// How many wait for them to finish.
    endings: usize,
    /// When the first of those waits no longer. It holds for whoever comes later: one that did not finish
    /// before a shutdown does not hold up each hand-over that follows from it.
    by: Option<Instant>,
}

impl Runs {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change<T>(&self, change: impl FnOnce(&mut Inner) -> T) -> T {
        let changed = change(&mut self.lock());
        self.changed.notify_waiters();
        changed
    }

    /// Waits until a singleton may begin, which then runs until what is returned is dropped.
    pub(crate) async fn begin(self: &Arc<Self>) -> Running {
        let begin = || {
            let mut inner = self.lock();
            let free = inner.endings == 0;
            inner.running += usize::from(free);
            free.then(|| Running(self.clone()))
        };
        until(&self.changed, begin).await
    }

    /// Whether they are to finish.
    pub(crate) fn is_ending(&self) -> bool {
        self.lock().endings > 0
    }

    /// Whether they are finishing, and have time left.
    pub(crate) fn are_finishing(&self) -> bool {
        let inner = self.lock();
        inner.running > 0 && inner.by.is_some_and(|by| Instant::now() < by)
    }

    /// Waits until they are to finish.
    pub(crate) async fn ending(&self) {
        until(&self.changed, || self.is_ending().then_some(())).await;
    }

    /// Tells them to finish within this time. None begins until what is returned is dropped.
    pub(crate) fn end(self: &Arc<Self>, within: Duration) -> Ending {
        let new = deadline(within);
        let by = self.change(|inner| {
            inner.endings += 1;
            *inner.by.get_or_insert(new)
        });
        Ending { runs: self.clone(), by }
    }
}

/// A singleton that runs.
pub(crate) struct Running(Arc<Runs>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.change(|inner| inner.running -= 1);
    }
}

/// A shard's singletons are to finish, as long as this is there.
pub(crate) struct Ending {
    runs: Arc<Runs>,
    by: Instant,
}

impl Ending {
    /// Waits until they have. False where their time is over first.
    pub(crate) async fn finished(&self) -> bool {
        let none = || (self.runs.lock().running == 0).then_some(());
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
    async fn none_begins_while_somebody_waits_for_them_to_finish() {
        let runs = Arc::new(Runs::default());
        let running = runs.begin().await;
        assert!(runs.ending().now_or_never().is_none());
        let ending = runs.end(Duration::from_secs(5));
        assert!(runs.ending().now_or_never().is_some());
        assert!(runs.begin().now_or_never().is_none());
        assert!(ending.finished().now_or_never().is_none());
        drop(running);
        assert!(ending.finished().await && runs.begin().now_or_never().is_none());
        drop(ending);
        assert!(runs.begin().now_or_never().is_some(), "where the shard stays, they go on");
    }

    #[tokio::test(start_paused = true)]
    async fn one_that_does_not_finish_has_its_time_once() {
        let (runs, began) = (Arc::new(Runs::default()), Instant::now());
        let _running = runs.begin().await;
        let node = runs.end(Duration::from_secs(5));
        assert!(!node.finished().await);
        let hand_over = runs.end(Duration::from_secs(5));
        assert!(!hand_over.finished().await);
        assert!(began.elapsed() < Duration::from_secs(6));
        drop((node, hand_over));
        assert!(!runs.end(Duration::from_secs(5)).finished().await);
        assert!(began.elapsed() >= Duration::from_secs(10), "and anew where it went on");
    }
}
