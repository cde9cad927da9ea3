//! Tasks that end with their owner, work that leaves room for others, and waiting: for a change, or until a time.

use std::time::Duration;

pub(crate) use duractor_journal::wait::until;
use futures_util::{FutureExt, future::BoxFuture};
use tokio::{
    task::{AbortHandle, JoinHandle},
    time::{Instant, sleep},
};

/// What is longer counts as for ever: no time can be said that is [`Duration::MAX`] from now.
const FOR_EVER: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// Work in the background rests when it has gone on for so long: about as long as a commit takes.
const STRETCH: Duration = Duration::from_micros(500);
/// And for so long, which is the least that the runtime's timers do.
const REST: Duration = Duration::from_millis(1);
/// What is done gradually is done in at most so many steps, so in a second or two however much it is.
const STEPS: usize = 1000;

/// When a user's time limit is over.
pub(crate) fn deadline(limit: Duration) -> Instant {
    Instant::now() + limit.min(FOR_EVER)
}

/// Spawns what is boxed already. Code that is compiled for each kind of entities uses this: the runtime's
/// part of a task is compiled anew for each type of future.
pub(crate) fn spawn(work: BoxFuture<'static, ()>) -> JoinHandle<()> {
    tokio::spawn(work)
}

/// Begins work here, and leaves what is not done at once to a task of its own: such tasks may begin in any
/// order.
pub(crate) fn begin(mut work: BoxFuture<'static, ()>) {
    if (&mut work).now_or_never().is_none() {
        spawn(work);
    }
}

/// Does jobs one after the other, with rests. What is read from memory never waits: without them it keeps a thread
/// of the runtime, which may be the one that would look at the sockets, and a processor that commits need.
pub(crate) async fn in_background(jobs: impl Iterator<Item = impl Future<Output = ()>>) {
    let mut began = Instant::now();
    for job in jobs {
        if began.elapsed() >= STRETCH {
            sleep(REST).await;
            began = Instant::now();
        }
        job.await;
    }
}

/// Does something with each, with rests: for work that other tasks do then, so that it cannot be timed here.
pub(crate) async fn gradually<T>(all: Vec<T>, each: impl Fn(T)) {
    let at_once = all.len().div_ceil(STEPS);
    for (done, one) in all.into_iter().enumerate() {
        if done > 0 && done.is_multiple_of(at_once) {
            sleep(REST).await;
        }
        each(one);
    }
}

/// A task that ends when this value is dropped.
pub(crate) struct AbortOnDrop(AbortHandle);

impl AbortOnDrop {
    pub(crate) fn new<T>(task: &JoinHandle<T>) -> Self {
        Self(task.abort_handle())
    }

    /// Whether it has ended, in whatever way.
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

    /// How long four jobs are in the background, of which each takes so long.
    async fn four_of(each: Duration) -> Duration {
        let began = Instant::now();
        in_background((0..4).map(|_| advance(each))).await;
        began.elapsed()
    }

    /// Cause: the next owner of a shard read all of its hottest entities in one go. Consequence: meanwhile that
    /// node answered nobody for up to 30 ms, also not the leaders of other shards. Fix: it rests in between.
    #[tokio::test(start_paused = true)]
    async fn long_work_rests_and_short_work_does_not() {
        assert_eq!(four_of(Duration::ZERO).await, Duration::ZERO);
        let long = Duration::from_millis(2);
        assert_eq!(four_of(long).await, 4 * long + 3 * REST);
    }

    #[tokio::test(start_paused = true)]
    async fn what_is_done_gradually_ends_in_time_however_much_it_is() {
        for (count, rests) in [(0, 0), (1, 0), (80, 79), (100 * STEPS, STEPS - 1)] {
            let (began, done) = (Instant::now(), Cell::new(0));
            gradually(vec![1; count], |one| done.set(done.get() + one)).await;
            assert_eq!((done.get(), began.elapsed()), (count, REST * rests as u32));
        }
    }
}
