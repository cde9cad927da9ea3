//! How fast copies of whole shards are sent, so that they leave disk and network to live traffic.

use std::sync::{Mutex, PoisonError};

use tokio::time::{Duration, Instant};

/// So much time that was not used is made up for: timers are late by a millisecond or two, and where much is
/// allowed a piece takes less than that.
const SLACK: Duration = Duration::from_millis(20);

/// Bounds what a node sends of all copies together.
#[derive(Debug)]
pub(crate) struct Throttle {
    /// 0 for no bound.
    bytes_per_s: u64,
    /// When everything is through that was let through.
    free: Mutex<Instant>,
}

impl Throttle {
    pub(crate) fn new(bytes_per_s: u64) -> Self {
        Self { bytes_per_s, free: Mutex::new(Instant::now()) }
    }

    /// Takes a piece's turn, after all that took theirs before. How long it has to wait for it.
    pub(crate) fn turn(&self, bytes: usize) -> Duration {
        if self.bytes_per_s == 0 {
            return Duration::ZERO;
        }
        let nanos = (bytes as u64).saturating_mul(1_000_000_000) / self.bytes_per_s;
        let now = Instant::now();
        let mut free = self.free.lock().unwrap_or_else(PoisonError::into_inner);
        let begins = now.checked_sub(SLACK).map_or(*free, |earliest| earliest.max(*free));
        *free = begins + Duration::from_nanos(nanos);
        begins.saturating_duration_since(now)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn all_copies_together_stay_within_the_bound() {
        let throttle = Throttle::new(1_000_000);
        let began = Instant::now();
        let copy = async || {
            for _ in 0..20 {
                sleep(throttle.turn(250_000)).await;
            }
        };
        tokio::join!(copy(), copy());
        // The last piece goes when the 39 before it are through.
        let (took, least) = (began.elapsed(), Duration::from_millis(39 * 250));
        assert!(took >= least && took < least + SLACK, "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn what_was_not_used_is_not_saved_up() {
        let throttle = Throttle::new(1_000);
        advance(Duration::from_secs(60)).await;
        assert_eq!(throttle.turn(5_000), Duration::ZERO);
        assert_eq!(throttle.turn(1), Duration::from_secs(5) - SLACK);
        let unbounded = Throttle::new(0);
        assert_eq!([unbounded.turn(usize::MAX), unbounded.turn(1)], [Duration::ZERO; 2]);
    }
}
