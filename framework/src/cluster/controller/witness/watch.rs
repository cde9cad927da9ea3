//! The gaps in which a node could have missed the other's claim. Pure.
//!
//! The witness may have been put back during a gap, and nothing in the record would show it. After a
//! short gap, a node waits until a peer that is alone has restored its claim. A long gap leaves time
//! for that peer to fail and for someone to restore the witness, so the node's seat expires.
//!
//! All times are the node's age, including suspends of its machine.

use std::time::Duration;

/// The time between two reads that counts as a short gap.
const GAP: Duration = Duration::from_secs(1);
/// How long a node that is alone may need to notice an older record and to replace it.
const REPAIR: Duration = Duration::from_secs(2);

pub(super) struct Watch {
    /// When the node last read the record or had no reason to take over.
    informed_at: Duration,
    /// What counts as a gap. It doubles with each one, so that a slow witness still grants a claim.
    gap: Duration,
    claims_from: Duration,
    /// When the node last read the record or reached a peer that was not alone.
    renewed_at: Duration,
    max_gap: Duration,
}

impl Watch {
    pub(super) fn new(now: Duration, max_gap: Duration) -> Self {
        Self { informed_at: now, gap: GAP, claims_from: now, renewed_at: now, max_gap }
    }

    pub(super) fn record_read(&mut self, now: Duration, follows_failure: bool) {
        if now > self.informed_at + self.gap || (follows_failure && self.gap == GAP) {
            self.claims_from = now + REPAIR;
            self.gap *= 2;
        }
        self.informed_at = now;
    }

    /// Also notices a gap, because a process that was paused finds its old link at first.
    pub(super) fn peer_reached(&mut self, now: Duration) {
        self.record_read(now, false);
        self.gap = GAP;
    }

    /// Returns whether the wait after the last short gap is over.
    pub(super) fn has_waited(&self, now: Duration) -> bool {
        self.claims_from <= now
    }

    /// Returns whether the current gap is longer than a seat lasts.
    pub(super) fn is_overdue(&self, now: Duration) -> bool {
        now > self.renewed_at + self.max_gap
    }

    /// Ends the current gap, and returns whether a seat has outlasted it.
    pub(super) fn renew(&mut self, now: Duration) -> bool {
        let is_kept = !self.is_overdue(now);
        self.renewed_at = now;
        is_kept
    }
}
