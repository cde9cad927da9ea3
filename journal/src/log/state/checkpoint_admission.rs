//! Admission control for incoming checkpoints.
//!
//! A checkpoint needs disk space in addition to the data that it replaces, which is removed only
//! after installation. If space is low, checkpoints are therefore received one at a time.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep_until, timeout},
};

/// Maximum wait for a permit. After that, the request is rejected and the sender retries.
const PATIENCE: Duration = Duration::from_secs(1);
/// Bounds of the pause after a checkpoint runs out of disk space. The pause is three times the
/// duration of the failed attempt, so that other writers can use the space and maintenance can free
/// some.
const PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(300));
/// How long disk space is considered low after that pause.
const SHORT: Duration = Duration::from_secs(300);

/// The admission state of a node's incoming checkpoints.
#[derive(Debug)]
pub(crate) struct Copies {
    /// The permit for the one checkpoint that may proceed although space may be insufficient.
    one: Arc<Semaphore>,
    /// The earliest start of the next checkpoint after one ran out of space.
    again: Mutex<Option<Instant>>,
}

impl Default for Copies {
    fn default() -> Self {
        Self { one: Arc::new(Semaphore::new(1)), again: Mutex::default() }
    }
}

impl Copies {
    fn lock(&self) -> MutexGuard<'_, Option<Instant>> {
        self.again.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Acquires a permit, to be held until the checkpoint is installed or abandoned. Returns `None`
    /// if others are ahead. `room` is whether there is enough disk space to receive it concurrently
    /// with others.
    pub(crate) async fn turn(&self, room: bool) -> Option<OwnedSemaphorePermit> {
        let turn = async {
            let alone = !room || self.lack_room();
            let turn = self.one.clone().acquire_many_owned(u32::from(alone)).await.ok()?;
            // The previous checkpoint may just have run out of space.
            let again = *self.lock();
            if let Some(again) = again {
                sleep_until(again).await;
            }
            Some(turn)
        };
        timeout(PATIENCE, turn).await.ok().flatten()
    }

    /// Returns whether a checkpoint ran out of disk space recently.
    pub(crate) fn lack_room(&self) -> bool {
        let again = *self.lock();
        again.is_some_and(|again| again.elapsed() < SHORT)
    }

    /// Records that a checkpoint ran out of disk space after running for `took`.
    pub(crate) fn had_no_room(&self, took: Duration) {
        let again = Instant::now() + (3 * took).clamp(PAUSE.0, PAUSE.1);
        let mut known = self.lock();
        *known = (*known).max(Some(again));
    }

    /// Records an installed checkpoint. Space still counts as low if it did before, but the pause
    /// ends because the replaced data frees some.
    pub(crate) fn installed(&self) {
        if self.lack_room() {
            *self.lock() = Some(Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn checkpoints_are_serialized_if_space_is_low() {
        let copies = Copies::default();
        let (beside, alone) = (copies.turn(true).await, copies.turn(false).await);
        assert!(beside.is_some() && alone.is_some());
        assert!(copies.turn(true).await.is_some());
        assert!(copies.turn(false).await.is_none());
        drop(alone);
        assert!(copies.turn(false).await.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn checkpoints_pause_after_running_out_of_space() {
        let (copies, took) = (Copies::default(), Duration::from_secs(10));
        copies.had_no_room(took);
        assert!(copies.turn(true).await.is_none());
        advance(3 * took).await;
        // The disk's report of free space turned out to be wrong.
        let alone = copies.turn(true).await;
        assert!(alone.is_some() && copies.turn(true).await.is_none());
        drop(alone);

        copies.had_no_room(took);
        copies.installed();
        assert!(copies.turn(true).await.is_some(), "the replaced data frees space");
        assert!(copies.lack_room());
        advance(SHORT).await;
        assert!(!copies.lack_room());
    }
}
