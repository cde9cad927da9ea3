//! A journal's health and background work.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;

use crate::{
    encryption::KeyUsage, error::JournalError, origin::Directory, scrub::ScrubStatus,
    stats::JournalStats, tier::Tier,
};

/// The part of a journal that looks after its stored data, and reports on it.
pub trait Maintenance: Send + Sync {
    /// Waits until the journal has stopped permanently and returns the reason: a failed write or
    /// fsync, or a shutdown.
    ///
    /// The journal's user must stop too, even if it is idle. A replica that only follows serves no
    /// requests, so its failure would otherwise show only as a missing member of the quorum.
    fn stopped(&self) -> BoxFuture<'static, JournalError>;

    /// Returns the journal's statistics, or `None` if it keeps none. Must not block.
    fn stats(&self) -> Option<JournalStats>;

    /// Returns how many of the journal's files are encrypted under each master key, or under none.
    /// Must not block.
    fn key_usage(&self) -> Vec<KeyUsage>;

    /// Charges a step of background work to the budget that all such work on this node shares, and
    /// returns how long to pause before the next step. Urgent work may ignore the result, and then
    /// delays the other work instead.
    fn rest_after(&self, worked: Duration) -> Duration;

    /// Returns the status of the journal's background scrub, or `None` if it has none.
    fn scrub_status(&self) -> Option<ScrubStatus>;

    /// Starts a pass of the scrub now, or as soon as the current one is complete. Returns `false`
    /// if the journal has no scrub or it is disabled.
    fn start_scrub(&self) -> bool;

    /// Returns the journal's tiered history, if that is turned on or still has events.
    fn tier(&self) -> Option<&dyn Tier>;

    /// Returns the data directory of a [`LogJournal`](crate::LogJournal), which knows whether it is
    /// a copy. Other journals have none.
    fn directory(&self) -> Option<Arc<dyn Directory>>;
}
