//! A rate limit for warnings that could otherwise be logged for every command.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use duractor_journal::Timestamp;

/// The minimum time between two warnings.
const INTERVAL_MS: u64 = 10_000;

/// The time of the last warning.
#[derive(Debug, Default)]
pub(crate) struct Throttle(AtomicU64);

impl Throttle {
    /// Returns whether a warning may be logged now, and if so assumes that it is.
    pub(crate) fn allows(&self, now: Timestamp) -> bool {
        let last = self.0.load(Relaxed);
        // The clock may have been set back.
        last.abs_diff(now.0) >= INTERVAL_MS
            && self.0.compare_exchange(last, now.0, Relaxed, Relaxed).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_one_warning_per_interval() {
        let throttle = Throttle::default();
        let allowed = [50_000, 59_999, 60_000, 20_000].map(|now| throttle.allows(Timestamp(now)));
        assert_eq!(allowed, [true, false, true, true]);
    }
}
