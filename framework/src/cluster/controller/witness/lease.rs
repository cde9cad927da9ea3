//! How long a seat lasts.
//!
//! A witness that was put back looks like one in which the other node never made a claim. A seat
//! therefore expires unless its node keeps reading the record, and a claim is granted only after it
//! has been in the record for longer than a seat lasts. By then, the excluded node has either read the
//! claim or lost its seat, so no earlier state of the witness lets it take over.

use std::time::Duration;

use tokio::time::Instant;

/// The longest interval between two reads.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// The lifetime of this node's seat. Its instants are on the [lease clock](crate::support::lease_clock).
pub(super) struct Lease {
    /// Zero if the seat never expires.
    length: Duration,
    /// When the last successful read began.
    renewed_at: Instant,
}

impl Lease {
    pub(super) fn new(length: Duration, now: Instant) -> Self {
        Self { length, renewed_at: now }
    }

    pub(super) fn is_over(&self, now: Instant) -> bool {
        !self.length.is_zero() && now > self.renewed_at + self.length && !planted!(SeatNeverExpires)
    }

    /// Records a read, and returns whether the seat has lasted until its response.
    pub(super) fn renew(&mut self, asked_at: Instant, now: Instant) -> bool {
        let is_kept = !self.is_over(now);
        self.renewed_at = asked_at;
        is_kept
    }

    /// Returns the interval between reads while nothing changes. It leaves time to repeat one.
    pub(super) fn idle_interval(&self) -> Duration {
        if self.length.is_zero() { IDLE_INTERVAL } else { IDLE_INTERVAL.min(self.length / 4) }
    }

    /// Returns how long a claim must be in the record, if the peer's seat has this length. The
    /// peer's clock may be 10% slower.
    pub(super) fn notice(&self, peer_length: Duration) -> Duration {
        self.length.max(peer_length) * 10 / 9
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_response_does_not_extend_a_seat() {
        let start = Instant::now();
        let at = |secs| start + Duration::from_secs(secs);
        let mut lease = Lease::new(Duration::from_secs(10), start);
        assert!(lease.renew(at(5), at(9)));
        assert!(!lease.is_over(at(15)));
        assert!(!lease.renew(at(14), at(16)));
    }
}
