//! Work for which the disk had no room. Each try writes until there is none, and takes the last of it from
//! others: so it is tried less and less often, until there is reason to think that room came.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

use super::checkpoint_admission::Copies;
use crate::error::JournalError;

/// How long it waits after the first time; then twice as long each time.
const FIRST: Duration = Duration::from_secs(1);
const LONGEST: Duration = Duration::from_secs(300);

/// What is put off while the disk is full.
#[derive(Debug, Default)]
pub(crate) struct Full {
    pub sealing: PutOff,
    /// Merging and compacting.
    pub rewriting: PutOff,
    pub copies: Copies,
}

/// Until when, and how long that is.
#[derive(Debug, Default)]
pub(crate) struct PutOff(Mutex<Option<(Instant, Duration)>>);

impl Full {
    /// Room came: nothing is put off any more.
    pub(crate) fn ends(&self) {
        self.sealing.ends();
        self.rewriting.ends();
    }

    /// How long it is until something is to be tried again.
    pub(crate) fn left(&self) -> Option<Duration> {
        [self.sealing.left(), self.rewriting.left()].into_iter().flatten().min()
    }
}

impl PutOff {
    fn lock(&self) -> MutexGuard<'_, Option<(Instant, Duration)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn ends(&self) {
        *self.lock() = None;
    }

    /// How long it is put off still: zero where it is due. That must not be forgotten where its time comes
    /// just before the worker goes to sleep.
    fn left(&self) -> Option<Duration> {
        let (until, _) = (*self.lock())?;
        Some(until.saturating_duration_since(Instant::now()))
    }

    /// Does the work, which says whether there was any. While it is put off, it is as if there was none.
    pub(crate) fn attempt(
        &self,
        work: impl FnOnce() -> Result<bool, JournalError>,
    ) -> Result<bool, JournalError> {
        if self.left().is_some_and(|left| !left.is_zero()) {
            return Ok(false);
        }
        let done = work();
        let mut known = self.lock();
        let waited = known.take().map(|(_, waited)| waited);
        if let Err(JournalError::DiskFull { .. }) = done {
            let wait = waited.map_or(FIRST, |waited| (2 * waited).min(LONGEST));
            *known = Some((Instant::now() + wait, wait));
        }
        done
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// How often work is tried that comes each second, with room or without.
    async fn tries(put_off: &PutOff, seconds: usize, room: bool) -> usize {
        let mut tries = 0;
        for _ in 0..seconds {
            let _ = put_off.attempt(|| {
                tries += 1;
                if room { Ok(true) } else { Err(JournalError::DiskFull { message: "f".into() }) }
            });
            advance(Duration::from_secs(1)).await;
        }
        tries
    }

    #[tokio::test(start_paused = true)]
    async fn what_has_no_room_is_tried_less_and_less_often() {
        let put_off = PutOff::default();
        assert_eq!(tries(&put_off, 63, false).await, 6, "after 1, 2, 4, 8, 16, 32 s");
        assert_eq!(tries(&put_off, 3600, false).await, 14, "after 64, 128, 256, then 300 s each");
        put_off.ends();
        assert_eq!(put_off.left(), None);
        assert_eq!(tries(&put_off, 1, false).await, 1);
        assert_eq!(put_off.left(), Some(Duration::ZERO), "it is due");
        assert_eq!(tries(&put_off, 10, true).await, 10, "there is room");
    }
}
