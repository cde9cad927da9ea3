//! How long a seat lasts.
//!
//! A witness that was put back looks like one in which the other node never made a claim. A seat
//! therefore expires unless its node keeps reading the record, and a claim is granted only after it
//! has been in the record for longer than a seat lasts. By then, the excluded node has given up its seat,
//! on reading the claim or on expiry, so no earlier state of the witness lets it take over.

use std::time::Duration;

use tokio::time::Instant;

/// The longest interval between two reads.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// The lifetime of this node's seat. Its instants are on the [lease clock](crate::support::lease_clock).
pub(super) struct Lease {
    /// The longer of both nodes' settings. Zero if seats never expire.
    length: Duration,
    /// When the last successful read began.
    renewed_at: Instant,
    /// Whether the seat had expired when its length was last set.
    has_lapsed: bool,
}

impl Lease {
    pub(super) fn new(length: Duration, now: Instant) -> Self {
        Self { length, renewed_at: now, has_lapsed: false }
    }

    pub(super) fn set_length(&mut self, length: Duration, now: Instant) {
        (self.has_lapsed, self.length) = (self.is_over(now), length);
    }

    pub(super) fn is_over(&self, now: Instant) -> bool {
        let is_late = !self.length.is_zero() && now > self.renewed_at + self.length;
        (self.has_lapsed || is_late) && !planted!(SeatNeverExpires)
    }

    /// Records a read, and returns whether the seat has lasted until its response.
    pub(super) fn renew(&mut self, asked_at: Instant, now: Instant) -> bool {
        let is_kept = !self.is_over(now);
        (self.renewed_at, self.has_lapsed) = (asked_at, false);
        is_kept
    }

    /// Returns the interval between reads while nothing changes. It leaves time to repeat one.
    pub(super) fn idle_interval(&self) -> Duration {
        if self.length.is_zero() { IDLE_INTERVAL } else { IDLE_INTERVAL.min(self.length / 4) }
    }

    /// Returns how long a claim must be in the record. The peer's clock may be 10% slower.
    pub(super) fn notice(&self) -> Duration {
        self.length * 10 / 9
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_a_slow_response_nor_a_longer_setting_revives_a_seat() {
        let start = Instant::now();
        let at = |secs| start + Duration::from_secs(secs);
        let mut lease = Lease::new(Duration::from_secs(10), start);
        assert!(lease.renew(at(5), at(9)));
        assert!(!lease.is_over(at(15)));
        lease.set_length(Duration::from_secs(60), at(16));
        assert!(!lease.renew(at(14), at(16)));
        assert!(!lease.is_over(at(74)));
    }
}
