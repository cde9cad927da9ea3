//! A token bucket for each user.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

const BURST: Duration = Duration::from_secs(1);

/// The time at which each user's bucket will be full again. Requests without a user share the
/// bucket `None`, so they cannot use up anyone else's.
#[derive(Default)]
pub(crate) struct RateLimiter(Mutex<BTreeMap<Option<String>, Instant>>);

impl RateLimiter {
    /// Counts a request, unless it exceeds the rate.
    pub(crate) fn admit(&self, user: Option<&str>, per_s: u32, now: Instant) -> bool {
        let mut buckets = self.0.lock();
        let full_at = buckets.entry(user.map(str::to_owned)).or_insert(now);
        let next = (*full_at).max(now) + BURST / per_s.max(1);
        let is_admitted = next <= now + BURST;
        if is_admitted {
            *full_at = next;
        }
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_user_gets_one_second_of_burst_and_then_the_rate() {
        let (limiter, start) = (RateLimiter::default(), Instant::now());
        let admitted = |user, ms| {
            let now = start + Duration::from_millis(ms);
            (0..100).filter(|_| limiter.admit(user, 10, now)).count()
        };
        assert_eq!([admitted(None, 0), admitted(Some("a"), 0), admitted(Some("b"), 0)], [10; 3]);
        assert_eq!([admitted(Some("a"), 300), admitted(Some("a"), 60_000)], [3, 10]);
    }
}
