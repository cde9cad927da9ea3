//! Exponential backoff for work that failed on a full disk.
//!
//! Each attempt writes until the disk is full again, and takes the last free space from other
//! writers. Attempts are therefore spaced further apart until there is a sign that space has been
//! freed.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

use super::checkpoint_admission::CheckpointAdmission;
use crate::error::JournalError;

/// Initial delay, which doubles after each failure.
const INITIAL_DELAY: Duration = Duration::from_secs(1);
const MAX_DELAY: Duration = Duration::from_secs(300);

/// The backoff state of the work that is deferred while the disk is full.
#[derive(Debug, Default)]
pub(crate) struct DiskFullBackoff {
    pub sealing: Backoff,
    /// Merging and compacting.
    pub rewriting: Backoff,
    pub copies: CheckpointAdmission,
}

/// The time of the next attempt and the current delay.
#[derive(Debug, Default)]
pub(crate) struct Backoff(Mutex<Option<(Instant, Duration)>>);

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

impl Backoff {
    fn lock(&self) -> MutexGuard<'_, Option<(Instant, Duration)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn reset(&self) {
        *self.lock() = None;
    }

    /// Returns the remaining delay, or zero if the work is due. Work that becomes due just before
    /// the worker sleeps must still be reported.
    pub(crate) fn remaining(&self) -> Option<Duration> {
        let (until, _) = (*self.lock())?;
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
        let mut known = self.lock();
        let waited = known.take().map(|(_, waited)| waited);
        if let Err(JournalError::DiskFull { .. }) = done {
            let wait = waited.map_or(INITIAL_DELAY, |waited| (2 * waited).min(MAX_DELAY));
            *known = Some((Instant::now() + wait, wait));
        }
        done
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Offers work once per second, with or without disk space, and returns the number of attempts.
    async fn tries(backoff: &Backoff, seconds: usize, has_space: bool) -> usize {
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
        let backoff = Backoff::default();
        assert_eq!(tries(&backoff, 63, false).await, 6, "after 1, 2, 4, 8, 16, 32 s");
        assert_eq!(tries(&backoff, 3600, false).await, 14, "after 64, 128, 256, then 300 s each");
        backoff.reset();
        assert_eq!(backoff.remaining(), None);
        assert_eq!(tries(&backoff, 1, false).await, 1);
        assert_eq!(backoff.remaining(), Some(Duration::ZERO), "the retry is due");
        assert_eq!(tries(&backoff, 10, true).await, 10, "disk space is available");
    }
}
