//! Task helpers: abort-on-drop handles, throttled background work, deadlines, backoff and waiting
//! for a condition.

use std::{sync::Arc, time::Duration};

pub(crate) use duractor_journal::{
    backoff::Backoff,
    wait::{spawn, until},
};
use futures_util::{FutureExt, future::BoxFuture, lock::Mutex};
use tokio::{
    task::{AbortHandle, JoinHandle},
    time::{Instant, sleep},
};

/// The cap on timeouts, treated as infinite. An `Instant` cannot represent [`Duration::MAX`] from
/// now.
const MAX_TIMEOUT: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// How long background work runs before it pauses. About the duration of a commit.
const TIME_SLICE: Duration = Duration::from_micros(500);
/// The length of a pause, which is the resolution of the runtime's timers.
const PAUSE: Duration = Duration::from_millis(1);
/// The maximum number of steps of gradual work, so that any amount completes in a second or two.
const STEPS: usize = 1000;

/// Returns the deadline for a user-supplied timeout.
pub(crate) fn deadline(limit: Duration) -> Instant {
    deadline_from(Instant::now(), limit)
}

/// Like [`deadline`], for a caller that has already read the clock.
pub(crate) fn deadline_from(now: Instant, limit: Duration) -> Instant {
    now + limit.min(MAX_TIMEOUT)
}

/// Polls `work` once inline, and spawns it if it is not finished. Spawned tasks may resume in any
/// order.
pub(crate) fn begin(mut work: BoxFuture<'static, ()>) {
    if (&mut work).now_or_never().is_none() {
        spawn(work);
    }
}

/// Runs jobs sequentially, with pauses. Reads from memory never yield, so without pauses they would
/// occupy a runtime thread, possibly the one that polls the sockets, and a CPU that commits need.
pub(crate) async fn in_background(jobs: impl Iterator<Item = impl Future<Output = ()>>) {
    let mut began = Instant::now();
    for job in jobs {
        if began.elapsed() >= TIME_SLICE {
            sleep(PAUSE).await;
            began = Instant::now();
        }
        job.await;
    }
}

/// Calls `each` for every item, with pauses. For work that other tasks perform, whose duration
/// cannot be measured here.
pub(crate) async fn gradually<T>(all: Vec<T>, each: impl Fn(T)) {
    let per_step = all.len().div_ceil(STEPS);
    for (done, one) in all.into_iter().enumerate() {
        if done > 0 && done.is_multiple_of(per_step) {
            sleep(PAUSE).await;
        }
        each(one);
    }
}

/// Awaits `work`. If the returned future is dropped before it completes, `cleanup` is spawned.
pub(crate) async fn or_clean_up<T>(
    work: impl Future<Output = T>,
    cleanup: impl Future<Output = ()> + Send + 'static,
) -> T {
    struct Guard(Option<BoxFuture<'static, ()>>);

    impl Drop for Guard {
        fn drop(&mut self) {
            if let (Some(cleanup), Ok(_)) = (self.0.take(), tokio::runtime::Handle::try_current()) {
                spawn(cleanup);
            }
        }
    }

    let mut guard = Guard(Some(cleanup.boxed()));
    let output = work.await;
    guard.0 = None;
    output
}

/// Awaits `work`, which would leave things running if it were interrupted. If the returned future
/// is dropped before it completes, a task finishes the work and passes its result to `undo`.
pub(crate) async fn or_undo<T: Send + 'static, E: Send + 'static>(
    work: BoxFuture<'static, Result<T, E>>,
    undo: fn(T) -> BoxFuture<'static, ()>,
) -> Result<T, E> {
    let finish = |work: Arc<Mutex<BoxFuture<'static, Result<T, E>>>>| async move {
        (&mut *work.lock().await).await
    };
    let work = Arc::new(Mutex::new(work));
    let rest = finish(work.clone());
    let cleanup = async move {
        if let Ok(done) = rest.await {
            undo(done).await;
        }
    };
    or_clean_up(finish(work), cleanup).await
}

/// A handle that aborts its task when dropped.
pub(crate) struct AbortOnDrop(AbortHandle);

impl AbortOnDrop {
    pub(crate) fn new<T>(task: &JoinHandle<T>) -> Self {
        Self(task.abort_handle())
    }

    /// Returns whether the task has finished, for any reason.
    pub(crate) fn is_finished(&self) -> bool {
        self.0.is_finished()
    }
}

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::time::advance;

    use super::*;

    /// Returns how long four background jobs of the given duration take.
    async fn four_of(each: Duration) -> Duration {
        let began = Instant::now();
        in_background((0..4).map(|_| advance(each))).await;
        began.elapsed()
    }

    /// Long background work, such as preloading entities, pauses between jobs to keep the node
    /// responsive.
    #[tokio::test(start_paused = true)]
    async fn only_long_background_work_pauses() {
        assert_eq!(four_of(Duration::ZERO).await, Duration::ZERO);
        let long = Duration::from_millis(2);
        assert_eq!(four_of(long).await, 4 * long + 3 * PAUSE);
    }

    #[tokio::test(start_paused = true)]
    async fn gradual_work_finishes_in_bounded_time() {
        for (count, pauses) in [(0, 0), (1, 0), (80, 79), (100 * STEPS, STEPS - 1)] {
            let (began, done) = (Instant::now(), Cell::new(0));
            gradually(vec![1; count], |one| done.set(done.get() + one)).await;
            assert_eq!((done.get(), began.elapsed()), (count, PAUSE * pauses as u32));
        }
    }
}
