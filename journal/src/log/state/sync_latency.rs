//! Measurement of the time that writes take to become durable.

use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::time::{Duration, Instant};

/// How long a measurement stays valid, so that an idle log is not reported as slow.
const COUNTS: Duration = Duration::from_secs(10);

/// The sync latency of a log.
#[derive(Debug, Default)]
pub(crate) struct Pace(Mutex<Measured>);

#[derive(Debug, Default)]
struct Measured {
    /// When the oldest pending write started waiting.
    since: Option<Instant>,
    /// Recent latency, smoothed over several group commits.
    lately_ms: u64,
    ended: Option<Instant>,
}

impl Pace {
    fn lock(&self) -> MutexGuard<'_, Measured> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a write is pending.
    pub(crate) fn begins(&self) {
        self.lock().since.get_or_insert_with(Instant::now);
    }

    /// Records that a group commit is durable. `more` returns whether writes are still pending. It
    /// is called under the lock, so that a concurrent write is not missed.
    pub(crate) fn ends(&self, more: impl FnOnce() -> bool) {
        let now = Instant::now();
        let mut measured = self.lock();
        let Some(since) = measured.since.take() else { return };
        let took_ms = now.saturating_duration_since(since).as_millis() as u64;
        measured.lately_ms = (3 * measured.lately_ms + took_ms) / 4;
        measured.ended = Some(now);
        measured.since = more().then_some(now);
    }

    /// Returns the greater of the current wait and the recent latency, in milliseconds.
    pub(crate) fn delay_ms(&self) -> u64 {
        let measured = self.lock();
        let waits = measured.since.map_or(0, |since| since.elapsed().as_millis() as u64);
        let counts = measured.ended.is_some_and(|ended| ended.elapsed() < COUNTS);
        waits.max(if counts { measured.lately_ms } else { 0 })
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn delay_reflects_pending_and_recent_writes() {
        let pace = Pace::default();
        assert_eq!(pace.delay_ms(), 0);
        pace.begins();
        advance(Duration::from_millis(700)).await;
        pace.begins();
        assert_eq!(pace.delay_ms(), 700, "the oldest pending write counts");
        advance(Duration::from_millis(100)).await;
        pace.ends(|| false);
        assert_eq!(pace.delay_ms(), 200, "a quarter of 800 ms");
        for _ in 0..20 {
            pace.begins();
            advance(Duration::from_millis(2)).await;
            pace.ends(|| false);
        }
        assert!(pace.delay_ms() < 4, "{}", pace.delay_ms());
        // Another slow write, and then the log goes idle.
        pace.begins();
        advance(Duration::from_millis(8_000)).await;
        pace.ends(|| false);
        assert!(pace.delay_ms() >= 2_000);
        advance(COUNTS).await;
        assert_eq!(pace.delay_ms(), 0);
    }
}
