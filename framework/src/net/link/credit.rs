//! Credit-based flow control, which limits the bytes in flight to a peer.
//!
//! Bytes are acknowledged in order, as soon as they reach their receiver. Frames that a receiver has
//! only queued are reported as a *backlog*, which counts against the secondary window. They
//! therefore hold back further commands, but never the journal's frames behind them.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicU64, Ordering::SeqCst},
};

use parking_lot::Mutex;

/// The overhead charged per frame, so that empty frames are bounded too.
const FRAME_COST: u64 = 32;

/// The credit of one priority class, in both directions.
#[derive(Default)]
pub(crate) struct Credit {
    window: u64,
    sent: Mutex<Sent>,
    /// The bytes from the peer that have been passed to a receiver.
    taken: AtomicU64,
    /// The value of `taken` last reported to the peer.
    reported: AtomicU64,
    /// The bytes from the peer that wait to be handled, and what was last reported of them.
    backlog: AtomicU64,
    reported_backlog: AtomicU64,
}

/// Counters of the bytes sent.
#[derive(Default)]
struct Sent {
    all: u64,
    /// The total bytes that the peer has acknowledged.
    acked: u64,
    /// The bytes in flight that are charged to the secondary window.
    secondary: u64,
    /// The acknowledged bytes that the peer has yet to handle.
    backlog: u64,
    /// The frames in the secondary window, each with its end offset in the total sent and its size.
    secondary_frames: VecDeque<(u64, u64)>,
}

/// Returns whether a frame may be sent. A frame larger than the window may be sent while at most
/// half of the window is in use.
fn fits(in_flight: u64, bytes: u64, window: u64) -> bool {
    in_flight + bytes <= window || in_flight <= window / 2
}

impl Credit {
    pub(crate) fn new(window_bytes: usize) -> Self {
        Self { window: window_bytes as u64, ..Self::default() }
    }

    /// Reserves credit for a frame. Returns false if too many bytes are in flight.
    pub(crate) fn spend(&self, bytes: usize) -> bool {
        let bytes = bytes as u64 + FRAME_COST;
        let mut sent = self.sent.lock();
        let allowed =
            fits((sent.all - sent.acked).saturating_sub(sent.secondary), bytes, self.window);
        if allowed {
            sent.all += bytes;
        }
        allowed
    }

    /// Like `spend`, but for a frame that must not consume the main window. Such frames share a
    /// secondary window of half the size.
    pub(crate) fn spend_secondary(&self, bytes: usize) -> bool {
        let bytes = bytes as u64 + FRAME_COST;
        let mut sent = self.sent.lock();
        let allowed = fits(sent.secondary + sent.backlog, bytes, self.window / 2);
        if allowed {
            sent.all += bytes;
            sent.secondary += bytes;
            let end = sent.all;
            sent.secondary_frames.push_back((end, bytes));
        }
        allowed
    }

    /// Records the total number of bytes that the peer has consumed.
    pub(crate) fn ack(&self, taken: u64) {
        let mut sent = self.sent.lock();
        sent.acked = sent.acked.max(taken.min(sent.all));
        while let Some((end, bytes)) = sent.secondary_frames.front().copied()
            && end <= sent.acked
        {
            sent.secondary_frames.pop_front();
            sent.secondary -= bytes;
        }
    }

    /// Records that a frame was passed to its receiver. Returns true if an acknowledgement is due.
    /// That happens long before the peer runs out of credit, because it would otherwise wait for
    /// the next heartbeat.
    pub(crate) fn take(&self, bytes: usize) -> bool {
        let taken = self.taken.fetch_add(bytes as u64 + FRAME_COST, SeqCst) + bytes as u64;
        taken.saturating_sub(self.reported.load(SeqCst)) >= self.window / 8
    }

    /// Records the peer's backlog.
    pub(crate) fn set_backlog(&self, bytes: u64) {
        let mut sent = self.sent.lock();
        sent.backlog = bytes.min(sent.all);
    }

    /// Records that a frame waits to be handled.
    pub(crate) fn queued(&self, bytes: usize) {
        self.backlog.fetch_add(bytes as u64 + FRAME_COST, SeqCst);
    }

    /// Records that a frame was handled. Returns true if the peer must learn of that.
    pub(crate) fn handled(&self, bytes: usize) -> bool {
        self.backlog.fetch_sub(bytes as u64 + FRAME_COST, SeqCst);
        self.rough_backlog() < self.reported_backlog.load(SeqCst)
    }

    /// Returns the backlog in steps, so that the usual short one needs no report.
    fn rough_backlog(&self) -> u64 {
        let step = (self.window / 8).max(1);
        self.backlog.load(SeqCst) / step * step
    }

    /// Returns the backlog to report, and whether it has changed since the last report.
    pub(crate) fn report_backlog(&self) -> (u64, bool) {
        let backlog = self.rough_backlog();
        (backlog, self.reported_backlog.swap(backlog, SeqCst) != backlog)
    }

    /// Returns the total to acknowledge, and whether it has changed since the last acknowledgement.
    pub(crate) fn report(&self) -> (u64, bool) {
        let taken = self.taken.load(SeqCst);
        (taken, self.reported.swap(taken, SeqCst) != taken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_in_flight_are_bounded() {
        let (us, peer) = (Credit::new(1000), Credit::new(1000));
        let sent = (0..100).filter(|_| us.spend(68)).count();
        assert_eq!(sent, 10, "each frame costs 100 bytes with its overhead");
        assert!(!us.spend(0));
        let reported = (0..sent).filter(|_| peer.take(68)).count();
        assert_eq!(reported, 9, "an acknowledgement is due after an eighth of the window");
        us.ack(peer.report().0);
        assert_eq!(peer.report(), (1000, false));
        assert!(us.spend(68));
    }

    #[test]
    fn oversized_frame_is_sent_and_exhausts_window() {
        let us = Credit::new(1000);
        assert!(us.spend(400));
        assert!(us.spend(50_000));
        assert!(!us.spend(50_000));
        assert!(!us.spend(1));
        us.ack(u64::MAX);
        assert!(us.spend(50_000), "a peer cannot acknowledge more than was sent");
    }

    /// Journal frames have their own window, so entity replies cannot block heartbeats.
    #[test]
    fn journal_frames_are_sent_when_entity_window_is_full() {
        let us = Credit::new(1000);
        let spend = |how: fn(&Credit, usize) -> bool| (0..100).filter(|_| how(&us, 68)).count();
        assert_eq!(spend(Credit::spend_secondary), 5);
        assert_eq!(spend(Credit::spend), 10);
        us.ack(100);
        assert_eq!(spend(Credit::spend), 0, "the acknowledged frame was an entity's");
        assert_eq!(spend(Credit::spend_secondary), 1);
        us.ack(u64::MAX);
        assert!(us.spend_secondary(50_000), "an oversized reply");
        assert_eq!(spend(Credit::spend), 10);
    }
}
