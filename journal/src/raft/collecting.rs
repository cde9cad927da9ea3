//! How long the next entry collects writes while it waits for the previous one's commit.
//!
//! If a disk or a link makes commits slow, several entries should be in flight. If the load does,
//! more entries only add to it. A recent quick commit shows that the cause is the load.

use std::{sync::Mutex, time::Duration};

use tokio::time::Instant;

use super::locks::lock;

/// The limit where all commits are slow, and the time within which a commit counts as quick.
const SHORT: Duration = Duration::from_millis(4);
const LONG: Duration = Duration::from_millis(20);
/// How long a quick commit counts.
const RECENT: Duration = Duration::from_secs(10);

/// When the latest quick commit was proposed.
#[derive(Default)]
pub(super) struct Collecting(Mutex<Option<Instant>>);

impl Collecting {
    pub(super) fn committed(&self, proposed_at: Instant) {
        if proposed_at.elapsed() < SHORT {
            *lock(&self.0) = Some(proposed_at);
        }
    }

    /// Returns when the next entry stops waiting for the one that was proposed at this time.
    pub(super) fn until(&self, proposed_at: Instant) -> Instant {
        let quick = *lock(&self.0);
        proposed_at + if quick.is_some_and(|at| proposed_at < at + RECENT) { LONG } else { SHORT }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
