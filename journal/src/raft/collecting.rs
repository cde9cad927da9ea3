//! How long the next entry collects writes. An entry costs far more than a write in it.
//!
//! It first waits for the previous entry's commit. If a disk or a link makes commits slow, several
//! entries should be in flight. If the load does, more entries only add to it. A recent quick commit
//! shows that the cause is the load.
//!
//! The callers of the committed entry are then likely to write again. Without them, callers would
//! form two groups whose entries alternate, so the entry waits briefly for most of them.

use std::time::Duration;

use tokio::time::Instant;

/// The limit where all commits are slow, and the time within which a commit counts as quick.
const SHORT: Duration = Duration::from_millis(4);
const LONG: Duration = Duration::from_millis(20);
/// How long a quick commit counts.
const RECENT: Duration = Duration::from_secs(10);

/// The least number of writers for which an entry waits after a commit.
const MANY: usize = 5;
/// The limit for that wait, which is also no longer than the commit took.
const RETURN: Duration = Duration::from_millis(2);

/// What the next entry waits for.
#[derive(Default)]
pub(super) struct Collecting {
    /// A number of writes, and the time from which fewer are enough.
    wait: Option<(usize, Instant)>,
    /// When the latest quick commit was proposed.
    quick_at: Option<Instant>,
}

impl Collecting {
    /// Makes the next entry wait for the commit of one that has just been proposed.
    pub(super) fn proposed(&mut self) {
        let now = Instant::now();
        let is_load = self.quick_at.is_some_and(|at| now < at + RECENT);
        self.wait = Some((usize::MAX, now + if is_load { LONG } else { SHORT }));
    }

    /// Ends that wait. `writers` counts the writes of the committed entry and those that wait.
    pub(super) fn committed(&mut self, proposed_at: Instant, writers: usize) {
        let now = Instant::now();
        let took = now - proposed_at;
        if took < SHORT {
            self.quick_at = Some(proposed_at);
        }
        self.wait = (writers >= MANY).then_some((writers * 4 / 5, now + took.min(RETURN)));
    }

    /// Returns until when an entry with this many writes waits for more, if it does.
    pub(super) fn until(&self, writes: usize) -> Option<Instant> {
        self.wait.filter(|(wanted, _)| writes < *wanted).map(|(_, until)| until)
    }

    /// Ends a wait whose time has passed.
    pub(super) fn expire(&mut self) {
        self.wait.take_if(|(_, until)| *until <= Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    async fn commit(collecting: &mut Collecting, millis: u64, writers: usize) {
        let began = Instant::now();
        advance(Duration::from_millis(millis)).await;
        collecting.committed(began, writers);
    }

    #[tokio::test(start_paused = true)]
    async fn entries_wait_longer_only_after_a_recent_quick_commit() {
        let mut collecting = Collecting::default();
        for (commit_ms, limit) in [(10, SHORT), (1, LONG), (10, LONG), (10_000, SHORT)] {
            commit(&mut collecting, commit_ms, 1).await;
            collecting.proposed();
            assert_eq!(collecting.until(999), Some(Instant::now() + limit), "{commit_ms} ms");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_many_writers_are_awaited_and_only_briefly() {
        let mut collecting = Collecting::default();
        commit(&mut collecting, 1, MANY - 1).await;
        assert_eq!(collecting.until(1), None);
        for (commit_ms, wait) in [(1, Duration::from_millis(1)), (50, RETURN)] {
            commit(&mut collecting, commit_ms, 20).await;
            collecting.expire();
            let until = Some(Instant::now() + wait);
            assert_eq!([15, 16].map(|writes| collecting.until(writes)), [until, None]);
        }
        advance(RETURN).await;
        collecting.expire();
        assert_eq!(collecting.until(1), None);
    }
}
