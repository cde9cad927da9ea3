//! When copies of whole shards may arrive. Each needs room beside all that it replaces, which goes only
//! after it is installed: so where room is short, one comes at a time.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep_until, timeout},
};

/// How long a copy waits for its turn at most. Then its sender hears so, and asks again.
const PATIENCE: Duration = Duration::from_secs(1);
/// After a copy that had no room, the next one waits three times as long as that one took, within these
/// bounds: others need room, too, and maintenance to make some.
const PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(300));
/// For so long after that, room counts as short.
const SHORT: Duration = Duration::from_secs(300);

/// The copies that a node receives.
#[derive(Debug)]
pub(crate) struct Copies {
    /// For the one that may arrive though there may be no room for it.
    one: Arc<Semaphore>,
    /// When the next one may begin after the last one that had no room.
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

    /// The turn of one more, to be kept until it is installed or given up; `None` where others come first.
    /// `room` says that there is enough for it beside others.
    pub(crate) async fn turn(&self, room: bool) -> Option<OwnedSemaphorePermit> {
        let turn = async {
            let alone = !room || self.lack_room();
            let turn = self.one.clone().acquire_many_owned(u32::from(alone)).await.ok()?;
            // The one before may just have had no room.
            let again = *self.lock();
            if let Some(again) = again {
                sleep_until(again).await;
            }
            Some(turn)
        };
        timeout(PATIENCE, turn).await.ok().flatten()
    }

    /// Whether one had no room, and that is not long ago.
    pub(crate) fn lack_room(&self) -> bool {
        let again = *self.lock();
        again.is_some_and(|again| again.elapsed() < SHORT)
    }

    /// One had no room, which it took so long to find out.
    pub(crate) fn had_no_room(&self, took: Duration) {
        let again = Instant::now() + (3 * took).clamp(PAUSE.0, PAUSE.1);
        let mut known = self.lock();
        *known = (*known).max(Some(again));
    }

    /// One is installed. Where room was short it is so still, but what was replaced gives some back.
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
    async fn copies_come_one_after_the_other_where_there_may_be_no_room() {
        let copies = Copies::default();
        let (beside, alone) = (copies.turn(true).await, copies.turn(false).await);
        assert!(beside.is_some() && alone.is_some());
        assert!(copies.turn(true).await.is_some());
        assert!(copies.turn(false).await.is_none());
        drop(alone);
        assert!(copies.turn(false).await.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_copy_that_had_no_room_leaves_some_to_others_for_a_while() {
        let (copies, took) = (Copies::default(), Duration::from_secs(10));
        copies.had_no_room(took);
        assert!(copies.turn(true).await.is_none());
        advance(3 * took).await;
        // Whatever the disk said of its room was wrong.
        let alone = copies.turn(true).await;
        assert!(alone.is_some() && copies.turn(true).await.is_none());
        drop(alone);

        copies.had_no_room(took);
        copies.installed();
        assert!(copies.turn(true).await.is_some(), "what it replaced gives room");
        assert!(copies.lack_room());
        advance(SHORT).await;
        assert!(!copies.lack_room());
    }
}
