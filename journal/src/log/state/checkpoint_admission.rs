//! Admission control for incoming checkpoints.
//!
//! A checkpoint needs disk space in addition to the data that it replaces, which is removed only
//! after installation. If space is low, checkpoints are therefore received one at a time.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep_until, timeout},
};

/// Maximum wait for a permit. After that, the request is rejected and the sender retries.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Bounds of the pause after a checkpoint runs out of disk space. The pause is three times the
/// duration of the failed attempt, so that other writers can use the space and maintenance can free
/// some.
const PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(300));
/// How long disk space is considered low after that pause.
const LOW_SPACE_PERIOD: Duration = Duration::from_secs(300);

/// The admission state of a node's incoming checkpoints.
#[derive(Debug)]
pub(crate) struct CheckpointAdmission {
    /// The permit for the one checkpoint that may proceed although space may be insufficient.
    exclusive: Arc<Semaphore>,
    /// The earliest start of the next checkpoint after one ran out of space.
    retry_at: Mutex<Option<Instant>>,
}

impl Default for CheckpointAdmission {
    fn default() -> Self {
        Self { exclusive: Arc::new(Semaphore::new(1)), retry_at: Mutex::default() }
    }
}

impl CheckpointAdmission {
    /// Acquires a permit, to be held until the checkpoint is installed or abandoned. Returns `None`
    /// if others are ahead. `has_space` is whether there is enough disk space to receive it
    /// concurrently with others.
    pub(crate) async fn permit(&self, has_space: bool) -> Option<OwnedSemaphorePermit> {
        let permit = async {
            let alone = !has_space || self.is_space_low();
            let permit = self.exclusive.clone().acquire_many_owned(u32::from(alone)).await.ok()?;
            // The previous checkpoint may just have run out of space.
            let retry_at = *self.retry_at.lock();
            if let Some(retry_at) = retry_at {
                sleep_until(retry_at).await;
            }
            Some(permit)
        };
        timeout(PERMIT_TIMEOUT, permit).await.ok().flatten()
    }

    /// Returns whether a checkpoint ran out of disk space recently.
    pub(crate) fn is_space_low(&self) -> bool {
        let retry_at = *self.retry_at.lock();
        retry_at.is_some_and(|retry_at| retry_at.elapsed() < LOW_SPACE_PERIOD)
    }

    /// Records that a checkpoint ran out of disk space after running for `took`.
    pub(crate) fn record_disk_full(&self, took: Duration) {
        let retry_at = Instant::now() + (3 * took).clamp(PAUSE.0, PAUSE.1);
        let mut known = self.retry_at.lock();
        *known = (*known).max(Some(retry_at));
    }

    /// Records an installed checkpoint. Space still counts as low if it did before, but the pause
    /// ends because the replaced data frees some.
    pub(crate) fn installed(&self) {
        if self.is_space_low() {
            *self.retry_at.lock() = Some(Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn checkpoints_are_serialized_if_space_is_low() {
        let admission = CheckpointAdmission::default();
        let (beside, alone) = (admission.permit(true).await, admission.permit(false).await);
        assert!(beside.is_some() && alone.is_some());
        assert!(admission.permit(true).await.is_some());
        assert!(admission.permit(false).await.is_none());
        drop(alone);
        assert!(admission.permit(false).await.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn checkpoints_pause_after_running_out_of_space() {
        let (admission, took) = (CheckpointAdmission::default(), Duration::from_secs(10));
        admission.record_disk_full(took);
        assert!(admission.permit(true).await.is_none());
        advance(3 * took).await;
        // The disk's report of free space turned out to be wrong.
        let alone = admission.permit(true).await;
        assert!(alone.is_some() && admission.permit(true).await.is_none());
        drop(alone);

        admission.record_disk_full(took);
        admission.installed();
        assert!(admission.permit(true).await.is_some(), "the replaced data frees space");
        assert!(admission.is_space_low());
        advance(LOW_SPACE_PERIOD).await;
        assert!(!admission.is_space_low());
    }
}
