//! Command counters. Every accepted command is counted in exactly one outcome.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::entity::erased_effect::Sent;

/// Counters of command outcomes. They are cheap, so they are always enabled.
#[derive(Debug, Default)]
pub(crate) struct CommandCounters {
    accepted: AtomicU64,
    replied: AtomicU64,
    rejected: AtomicU64,
    dead_lettered: AtomicU64,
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

/// The former name of [`CommandStats`].
#[deprecated(note = "renamed to `CommandStats`")]
pub type LedgerCounts = CommandStats;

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
            Sent::Rejected => &self.rejected,
            Sent::DeadLettered => &self.dead_lettered,
        };
        count.fetch_add(1, Relaxed);
    }

    pub(crate) fn counts(&self) -> CommandStats {
        // Load `accepted` last, so that it is never less than the sum of the others.
        let [replied, rejected, dead_lettered] =
            [&self.replied, &self.rejected, &self.dead_lettered].map(|n| n.load(Relaxed));
        CommandStats { accepted: self.accepted.load(Relaxed), replied, rejected, dead_lettered }
    }
}
