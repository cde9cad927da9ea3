//! The work that a [purge](crate::Purger::purge) has asked the maintenance worker to do.

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::error::JournalError;

/// The requests of the current purge, and their failure.
#[derive(Default)]
pub(crate) struct PurgeRequests {
    /// Whether the purge is about to end the active segment.
    pub ends_segment: bool,
    /// Seal the segments before this one.
    pub seal_before: u64,
    /// Rewrite these sealed files.
    pub rewrite: BTreeSet<PathBuf>,
    /// The error of the last round of maintenance.
    pub failed: Option<JournalError>,
    /// How long all purges have [waited](crate::Purger::waited).
    pub waited: Duration,
}

/// The state that a purge shares with the maintenance worker.
#[derive(Default)]
pub(crate) struct PurgeWork {
    /// Held for the duration of a purge.
    pub turn: tokio::sync::Mutex<()>,
    requests: Mutex<PurgeRequests>,
}

impl PurgeWork {
    pub(crate) fn lock(&self) -> MutexGuard<'_, PurgeRequests> {
        self.requests.lock()
    }

    /// Awaits a step that causes no work on this node.
    pub(crate) async fn idle<T>(&self, step: impl Future<Output = T>) -> T {
        let began = Instant::now();
        let outcome = step.await;
        self.lock().waited += began.elapsed();
        outcome
    }
}
