//! Rate limiting of background work, to leave disk and network bandwidth for live traffic.

use parking_lot::Mutex;
use tokio::time::{Duration, Instant};

/// Maximum unused time that is credited. Timers fire a millisecond or two late, which at high rates
/// is longer than a chunk's time slot.
const SLACK: Duration = Duration::from_millis(20);

/// Limits the combined rate of a node's checkpoint transfers or of its scrub's reads. With
/// microseconds in place of bytes, it limits a share of time.
#[derive(Debug)]
pub(crate) struct Throttle {
    /// 0 means unlimited.
    bytes_per_s: u64,
    /// End of the last reserved time slot.
    free: Mutex<Instant>,
}

impl Throttle {
    pub(crate) fn new(bytes_per_s: u64) -> Self {
        Self { bytes_per_s, free: Mutex::new(Instant::now()) }
    }

    /// Reserves the next time slot for a chunk and returns how long the chunk must wait.
    pub(crate) fn turn(&self, bytes: usize) -> Duration {
        if self.bytes_per_s == 0 {
            return Duration::ZERO;
        }
        let nanos = (bytes as u64).saturating_mul(1_000_000_000) / self.bytes_per_s;
        let now = Instant::now();
        let mut free = self.free.lock();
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
    async fn concurrent_transfers_share_the_rate_limit() {
        let throttle = Throttle::new(1_000_000);
        let began = Instant::now();
        let copy = async || {
            for _ in 0..20 {
                sleep(throttle.turn(250_000)).await;
            }
        };
        tokio::join!(copy(), copy());
        // The last chunk is sent after the time slots of the 39 before it.
        let (took, least) = (began.elapsed(), Duration::from_millis(39 * 250));
        assert!(took >= least && took < least + SLACK, "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn unused_bandwidth_does_not_accumulate() {
        let throttle = Throttle::new(1_000);
        advance(Duration::from_secs(60)).await;
        assert_eq!(throttle.turn(5_000), Duration::ZERO);
        assert_eq!(throttle.turn(1), Duration::from_secs(5) - SLACK);
        let unbounded = Throttle::new(0);
        assert_eq!([unbounded.turn(usize::MAX), unbounded.turn(1)], [Duration::ZERO; 2]);
    }
}
