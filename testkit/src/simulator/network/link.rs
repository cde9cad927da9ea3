//! One direction of a link: its latency, and the frames in flight or held.

use std::collections::VecDeque;

use bytes::Bytes;
use duractor_journal::{
    Member,
    transport::{Channel, Priority},
};

use crate::simulator::rng::Rng;

/// A frame in flight.
#[derive(Debug, Clone)]
pub(super) struct Sent {
    pub(super) from: Member,
    pub(super) to: Member,
    pub(super) session: u64,
    pub(super) channel: Channel,
    pub(super) class: Priority,
    pub(super) frame: Bytes,
    /// Whether this is a duplicate, which does not count against the window.
    pub(super) copy: bool,
}

/// One direction of a link: the sender's view of its session, and the link's condition.
#[derive(Debug, Default)]
pub(super) struct Link {
    /// The sender's current session and the peer that it belongs to.
    pub(super) session: Option<(u64, Member)>,
    pub(super) delay_us: u64,
    /// The delay without faults.
    pub(super) usual_us: u64,
    pub(super) jitter_us: u64,
    /// Transmission time per byte in nanoseconds. 0 means unlimited bandwidth.
    pub(super) ns_per_byte: u64,
    pub(super) cut: bool,
    /// The time since which nothing, not even a heartbeat, has been received from the sender.
    pub(super) quiet_since: Option<u64>,
    /// Arrival time of the last frame of each class, or of a later session start or end.
    last_us: [u64; 3],
    /// Bytes in flight: control and data combined, and bulk.
    in_flight: [usize; 2],
    /// Frames that were due while the link was cut.
    pub(super) held: VecDeque<Sent>,
}

impl Link {
    pub(super) fn new(delay_us: u64, jitter_us: u64) -> Self {
        Self { delay_us, usual_us: delay_us, jitter_us, ..Self::default() }
    }

    /// Returns whether a frame of `bytes` fits in the window. A single frame always fits.
    pub(super) fn has_capacity(&self, class: Priority, bytes: usize, window: usize) -> bool {
        let used = self.in_flight[lane(class)];
        used == 0 || used + bytes <= window
    }

    pub(super) fn reserve(&mut self, class: Priority, bytes: usize) {
        self.in_flight[lane(class)] += bytes;
    }

    pub(super) fn release(&mut self, sent: &Sent) {
        if !sent.copy {
            let used = &mut self.in_flight[lane(sent.class)];
            *used = used.saturating_sub(sent.frame.len());
        }
    }

    /// Starts a session and discards the previous session's state.
    pub(super) fn begin(&mut self, session: u64, peer: Member) {
        self.session = Some((session, peer));
        self.in_flight = [0; 2];
        self.held.clear();
    }

    /// Returns the arrival time of a frame sent now, which is after all earlier frames of its
    /// class.
    pub(super) fn arrival_us(
        &mut self,
        now: u64,
        class: Priority,
        bytes: usize,
        rng: &mut Rng,
    ) -> u64 {
        let at = now + self.delay_us + rng.below(self.jitter_us + 1);
        let last = &mut self.last_us[class as usize];
        *last = at.max(*last) + self.ns_per_byte * bytes as u64 / 1000;
        *last
    }

    /// Returns an arrival time after all earlier frames of all classes.
    pub(super) fn after_all_us(&mut self, now: u64, rng: &mut Rng) -> u64 {
        let at = now + self.delay_us + rng.below(self.jitter_us + 1);
        let at = self.last_us.iter().copied().fold(at, u64::max);
        self.last_us = [at; 3];
        at
    }
}

fn lane(class: Priority) -> usize {
    usize::from(class == Priority::Bulk)
}
