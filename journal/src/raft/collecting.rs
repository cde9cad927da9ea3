//! How long the next entry collects writes. An entry costs far more than a write in it.
//!
//! If a disk or a link makes commits slow, several entries should be in flight. If the load does,
//! more entries only add to it. A recent quick commit shows that the cause is the load.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    task::yield_now,
    time::{Instant, timeout},
};

/// The limit where all commits are slow, and the time within which a commit counts as quick.
const SHORT: Duration = Duration::from_millis(4);
const LONG: Duration = Duration::from_millis(20);
/// How long a quick commit counts.
const RECENT: Duration = Duration::from_secs(10);

/// How many turns the writers' tasks get before an entry is built.
const TURNS: usize = 4;
/// The limit for those turns on another runtime, which may be overloaded or blocked.
const TURNS_TIMEOUT: Duration = Duration::from_millis(2);

/// Lets the tasks that are ready on the writers' runtime add their writes. That takes longer the
/// busier the node is, so entries grow with the load, and no timer delays a write on an idle node.
pub(super) async fn let_writers_run(writers: Option<Handle>) {
    let turns = async {
        for _ in 0..TURNS {
            yield_now().await;
        }
    };
    match writers.filter(|it| it.id() != Handle::current().id()) {
        Some(writers) => drop(timeout(TURNS_TIMEOUT, writers.spawn(turns)).await),
        None => turns.await,
    }
}

/// When the latest quick commit was proposed.
#[derive(Default)]
pub(super) struct Collecting(Mutex<Option<Instant>>);

impl Collecting {
    pub(super) fn committed(&self, proposed_at: Instant) {
        if proposed_at.elapsed() < SHORT {
            *self.0.lock() = Some(proposed_at);
        }
    }

    /// Returns when the next entry stops waiting for the one that was proposed at this time.
    pub(super) fn until(&self, proposed_at: Instant) -> Instant {
        let quick = *self.0.lock();
        proposed_at + if quick.is_some_and(|at| proposed_at < at + RECENT) { LONG } else { SHORT }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn blocked_writers_delay_an_entry_only_briefly() {
        let blocked = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let began = Instant::now();
        let_writers_run(Some(blocked.handle().clone())).await;
        assert_eq!(began.elapsed(), TURNS_TIMEOUT);
        blocked.shutdown_background();
    }

    #[tokio::test(start_paused = true)]
    async fn entries_wait_longer_only_after_a_recent_quick_commit() {
        let collecting = Collecting::default();
        for (commit_ms, limit) in [(10, SHORT), (1, LONG), (10, LONG), (10_000, SHORT)] {
            let began = Instant::now();
            tokio::time::advance(Duration::from_millis(commit_ms)).await;
            collecting.committed(began);
            assert_eq!(collecting.until(Instant::now()), Instant::now() + limit, "{commit_ms} ms");
        }
    }
}
