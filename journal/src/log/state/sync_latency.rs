//! Measurement of the time that writes take to become durable.

use parking_lot::Mutex;
use tokio::time::{Duration, Instant};

/// How long a measurement stays valid, so that an idle log is not reported as slow.
const MEASUREMENT_TTL: Duration = Duration::from_secs(10);
/// The latency from which a group commit is reported unsmoothed, for twice that time. The next slow
/// commit has then been waiting long enough itself, so a slow disk is reported without gaps.
const SLOW: Duration = Duration::from_secs(1);

/// How long a log counts as busy after a group commit.
const BUSY_FOR: Duration = Duration::from_millis(10);

/// The sync latency of a log.
#[derive(Debug, Default)]
pub(crate) struct SyncLatency(Mutex<Measured>);

#[derive(Debug, Default)]
struct Measured {
    /// When the oldest pending write started waiting.
    since: Option<Instant>,
    /// Recent latency, smoothed over several group commits.
    recent_ms: u64,
    /// The latencies of the last group commits, newest first.
    latest: [Duration; 5],
    ended: Option<Instant>,
}

impl Measured {
    /// Returns the latency of the last group commit, or the median of the latest if that is longer.
    /// Even a slow disk completes some commits quickly.
    fn lasting(&self) -> Duration {
        let mut sorted = self.latest;
        sorted.sort_unstable();
        self.latest[0].max(sorted[sorted.len() / 2])
    }
}

impl SyncLatency {
    /// Records that a write is pending.
    pub(crate) fn write_queued(&self) {
        self.0.lock().since.get_or_insert_with(Instant::now);
    }

    /// Records that a group commit is durable. `more` returns whether writes are still pending. It
    /// is called under the lock, so that a concurrent write is not missed.
    pub(crate) fn commit_finished(&self, more: impl FnOnce() -> bool) {
        let now = Instant::now();
        let mut measured = self.0.lock();
        let Some(since) = measured.since.take() else { return };
        measured.latest.rotate_right(1);
        measured.latest[0] = now.saturating_duration_since(since);
        let took_ms = measured.latest[0].as_millis() as u64;
        measured.recent_ms = (3 * measured.recent_ms + took_ms) / 4;
        measured.ended = Some(now);
        measured.since = more().then_some(now);
    }

    /// Returns whether a write is pending, or has just become durable.
    pub(crate) fn is_busy(&self) -> bool {
        let measured = self.0.lock();
        measured.since.is_some() || measured.ended.is_some_and(|it| it.elapsed() < BUSY_FOR)
    }

    /// Returns the greater of the current wait and the recent latency, in milliseconds.
    pub(crate) fn delay_ms(&self) -> u64 {
        let measured = self.0.lock();
        let waits = measured.since.map_or(0, |since| since.elapsed().as_millis() as u64);
        let [last, lasting] = [measured.latest[0], measured.lasting()];
        let recent_ms = match measured.ended.map(|ended| ended.elapsed()) {
            Some(age) if age < 2 * SLOW && last >= SLOW => {
                measured.recent_ms.max(last.as_millis() as u64)
            }
            Some(age) if age < MEASUREMENT_TTL && measured.recent_ms >= SLOW.as_millis() as u64 => {
                measured.recent_ms
            }
            // A shorter latency counts only while it lasts, so that one stall is not reported for
            // seconds on a log that gets few writes.
            Some(age) if age < 2 * SLOW => measured.recent_ms.min(lasting.as_millis() as u64),
            _ => 0,
        };
        waits.max(recent_ms)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Measures a commit that takes `took`. `more` is whether writes are pending afterwards.
    async fn commit(sync_latency: &SyncLatency, took: Duration, more: bool) {
        sync_latency.write_queued();
        advance(took).await;
        sync_latency.commit_finished(|| more);
    }

    /// A slow commit is reported at its full latency, without smoothing.
    #[tokio::test(start_paused = true)]
    async fn slow_disk_is_reported_without_gaps_and_one_slow_commit_only_briefly() {
        let (sync_latency, took) = (SyncLatency::default(), Duration::from_millis(1_500));
        commit(&sync_latency, took, false).await;
        advance(2 * SLOW).await;
        assert_eq!(sync_latency.delay_ms(), 0);
        commit(&sync_latency, took, true).await;
        for _ in 0..15 {
            assert_eq!(sync_latency.delay_ms(), 1_500);
            advance(took / 15).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn quick_commits_among_slow_ones_do_not_hide_a_slow_disk() {
        let sync_latency = SyncLatency::default();
        let delay_after = async |ms| {
            commit(&sync_latency, Duration::from_millis(ms), false).await;
            sync_latency.delay_ms()
        };
        for _ in 0..5 {
            delay_after(100).await;
        }
        for ms in [14, 100, 100, 0, 100, 16, 100, 100, 100, 1, 9] {
            assert!(delay_after(ms).await >= 30, "after a commit of {ms} ms");
        }
        assert_eq!(delay_after(2).await, 9, "most commits are quick again");
    }

    #[tokio::test(start_paused = true)]
    async fn delay_reflects_pending_and_recent_writes() {
        let sync_latency = SyncLatency::default();
        assert_eq!(sync_latency.delay_ms(), 0);
        sync_latency.write_queued();
        advance(Duration::from_millis(700)).await;
        sync_latency.write_queued();
        assert_eq!(sync_latency.delay_ms(), 700, "the oldest pending write counts");
        advance(Duration::from_millis(100)).await;
        sync_latency.commit_finished(|| false);
        assert_eq!(sync_latency.delay_ms(), 200, "a quarter of 800 ms");
        commit(&sync_latency, Duration::from_millis(2), false).await;
        assert!(sync_latency.delay_ms() < 4, "{}", sync_latency.delay_ms());
        // Another slow write, and then the log goes idle.
        commit(&sync_latency, Duration::from_millis(8_000), false).await;
        assert!(sync_latency.delay_ms() >= 2_000);
        advance(MEASUREMENT_TTL).await;
        assert_eq!(sync_latency.delay_ms(), 0);
    }
}
