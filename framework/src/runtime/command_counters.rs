//! Command counters. Every accepted command is counted in exactly one outcome.

use std::{
    sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use duractor_journal::{AtomicHistogram, Histogram};

use crate::entity::{erased_effect::Sent, error::AskError, rejection::Rejection};

/// The number of latency histograms. Threads use different ones, so that they do not contend.
const STRIPES: usize = 32;

thread_local! {
    static STRIPE: usize = {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        THREADS.fetch_add(1, Relaxed) % STRIPES
    };
}

/// Counters of command outcomes. They are cheap, so they are always enabled.
#[derive(Debug, Default)]
pub(crate) struct CommandCounters {
    accepted: AtomicU64,
    replied: AtomicU64,
    rejected: AtomicU64,
    dead_lettered: AtomicU64,
    rejections: [AtomicU64; Rejection::ALL.len()],
    latency: Box<[AtomicHistogram; STRIPES]>,
    /// The time that each entity took to start.
    pub(crate) recoveries: Box<AtomicHistogram>,
}

/// Counts of a node's commands by outcome.
///
/// Once the node has shut down, `accepted` equals the sum of the other three counts. Before that,
/// the difference is the number of commands in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommandStats {
    /// The number of commands accepted into an entity's mailbox.
    pub accepted: u64,
    /// The number of accepted commands that were executed and replied to.
    pub replied: u64,
    /// The number of accepted commands that failed with a typed error.
    pub rejected: u64,
    /// The number of accepted commands whose caller had stopped waiting when the reply or error was
    /// ready. A caller on another node counts as having stopped once its timeout expires.
    pub dead_lettered: u64,
}

impl CommandStats {
    /// Returns the number of accepted commands that have not completed. Saturates at zero if
    /// commands completed while the counts were being read.
    #[must_use]
    pub fn open(&self) -> u64 {
        self.accepted.saturating_sub(self.replied + self.rejected + self.dead_lettered)
    }
}

impl CommandCounters {
    pub(crate) fn accept(&self) {
        self.accepted.fetch_add(1, Relaxed);
    }

    pub(crate) fn finish(&self, sent: Sent) {
        let count = match sent {
            Sent::Replied => &self.replied,
            Sent::Rejected(reason) => {
                self.count_at_entity(reason);
                &self.rejected
            }
            Sent::DeadLettered => &self.dead_lettered,
        };
        count.fetch_add(1, Relaxed);
    }

    /// Counts a command that a mailbox did not accept.
    pub(crate) fn refuse(&self, error: &AskError) {
        self.count_at_entity(Rejection::of(error));
    }

    fn count_at_entity(&self, reason: Rejection) {
        if !reason.is_counted_by_caller() {
            self.rejections[reason as usize].fetch_add(1, Relaxed);
        }
    }

    /// Counts the error that a caller on this node received, unless the entity's node counts it.
    pub(crate) fn ask_failed(&self, error: &AskError) {
        let reason = Rejection::of(error);
        if reason.is_counted_by_caller() {
            self.rejections[reason as usize].fetch_add(1, Relaxed);
        }
    }

    /// Counts a command whose caller on this node gave up before it had a reply or an error.
    pub(crate) fn ask_dropped(&self) {
        self.rejections[Rejection::Timeout as usize].fetch_add(1, Relaxed);
    }

    /// Records a command's latency.
    pub(crate) fn took(&self, latency: Duration) {
        self.latency[STRIPE.with(|stripe| *stripe)].record(latency);
    }

    pub(crate) fn latency(&self) -> Histogram {
        self.latency.iter().map(AtomicHistogram::read).sum()
    }

    pub(crate) fn rejections(&self) -> Vec<(&'static str, u64)> {
        let count = |reason: Rejection| self.rejections[reason as usize].load(Relaxed);
        Rejection::ALL.map(|(reason, label)| (label, count(reason))).into()
    }

    pub(crate) fn counts(&self) -> CommandStats {
        // Load `accepted` last, so that it is never less than the sum of the others.
        let [replied, rejected, dead_lettered] =
            [&self.replied, &self.rejected, &self.dead_lettered].map(|n| n.load(Relaxed));
        CommandStats { accepted: self.accepted.load(Relaxed), replied, rejected, dead_lettered }
    }
}
