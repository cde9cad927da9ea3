//! Exponential backoff for work that failed on a full disk.
//!
//! Each attempt writes until the disk is full again, and takes the last free space from other
//! writers. Attempts are therefore spaced further apart until there is a sign that space has been
//! freed.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::checkpoint_admission::CheckpointAdmission;
use crate::{backoff::Backoff, error::JournalError};

const BACKOFF: Backoff = Backoff::from_millis(1_000, 300_000);

/// The backoff state of the work that is deferred while the disk is full.
#[derive(Debug, Default)]
pub(crate) struct DiskFullBackoff {
    pub sealing: Retry,
    /// Merging and compacting.
    pub rewriting: Retry,
    pub copies: CheckpointAdmission,
}

/// The time of the next attempt and the delay after it.
#[derive(Debug, Default)]
pub(crate) struct Retry(Mutex<Option<(Instant, Backoff)>>);

impl DiskFullBackoff {
    /// Resets the backoff of sealing and rewriting, because space may have been freed.
    pub(crate) fn reset(&self) {
        self.sealing.reset();
        self.rewriting.reset();
    }

    /// Returns the time until the next retry.
    pub(crate) fn remaining(&self) -> Option<Duration> {
        [self.sealing.remaining(), self.rewriting.remaining()].into_iter().flatten().min()
    }
}

impl Retry {
    pub(crate) fn reset(&self) {
        *self.0.lock() = None;
    }

    /// Returns the remaining delay, or zero if the work is due. Work that becomes due just before
    /// the worker sleeps must still be reported.
    pub(crate) fn remaining(&self) -> Option<Duration> {
        let until = self.0.lock().as_ref()?.0;
        Some(until.saturating_duration_since(Instant::now()))
    }

    /// Runs `work`, which returns whether it had anything to do. Returns `Ok(false)` without
    /// running it during the backoff.
    pub(crate) fn attempt(
        &self,
        work: impl FnOnce() -> Result<bool, JournalError>,
    ) -> Result<bool, JournalError> {
        if self.remaining().is_some_and(|remaining| !remaining.is_zero()) {
            return Ok(false);
        }
        let done = work();
        let mut known = self.0.lock();
        let mut backoff = known.take().map_or(BACKOFF, |(_, backoff)| backoff);
        if let Err(JournalError::DiskFull { .. }) = done {
            *known = Some((Instant::now() + backoff.advance(), backoff));
        }
        done
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Offers work once per second, with or without disk space, and returns the number of attempts.
    async fn tries(backoff: &Retry, seconds: usize, has_space: bool) -> usize {
        let mut tries = 0;
        for _ in 0..seconds {
            let _ = backoff.attempt(|| {
                tries += 1;
                if has_space {
                    Ok(true)
                } else {
                    Err(JournalError::DiskFull { message: "f".into() })
                }
            });
            advance(Duration::from_secs(1)).await;
        }
        tries
    }

    #[tokio::test(start_paused = true)]
    async fn full_disk_causes_exponential_backoff() {
        let backoff = Retry::default();
        assert_eq!(tries(&backoff, 63, false).await, 6, "after 1, 2, 4, 8, 16, 32 s");
        assert_eq!(tries(&backoff, 3600, false).await, 14, "after 64, 128, 256, then 300 s each");
        backoff.reset();
        assert_eq!(backoff.remaining(), None);
        assert_eq!(tries(&backoff, 1, false).await, 1);
        assert_eq!(backoff.remaining(), Some(Duration::ZERO), "the retry is due");
        assert_eq!(tries(&backoff, 10, true).await, 10, "disk space is available");
    }
}
