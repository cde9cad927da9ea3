//! The limit on how much rejected requests add to the audit log.
//!
//! A change is recorded before it starts, when its outcome is unknown. So once a route has rejected
//! too many of a user's requests, further ones are recorded afterwards, and rejections only counted.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

/// The number of rejections that are recorded for each user and route in one [`PERIOD`].
const RECORDED: u32 = 16;
const PERIOD: Duration = Duration::from_secs(3600);

/// A user's name and a route's pattern. A client cannot invent either.
pub(crate) type Source = (String, Arc<str>);

#[derive(Default)]
pub(crate) struct Rejections(Mutex<BTreeMap<Source, Tally>>);

struct Tally {
    since: Instant,
    /// The recorded requests of this period that were rejected, or are in progress.
    recorded: u32,
    /// The other rejections of this period.
    counted: u64,
    /// The rejections that the log does not mention yet.
    unreported: u64,
}

impl Rejections {
    fn with<T>(&self, source: &Source, work: impl FnOnce(&mut Tally) -> T) -> T {
        let new = |unreported| Tally { since: Instant::now(), recorded: 0, counted: 0, unreported };
        let mut all = self.0.lock();
        let tally = all.entry(source.clone()).or_insert_with(|| new(0));
        if tally.since.elapsed() >= PERIOD {
            *tally = new(tally.unreported);
        }
        work(tally)
    }

    /// Returns whether a request may be recorded before it starts.
    pub(crate) fn reserve(&self, source: &Source) -> bool {
        self.with(source, |tally| {
            let has_room = tally.recorded < RECORDED;
            tally.recorded += u32::from(has_room);
            has_room
        })
    }

    /// Ends the reservation of a request that was not rejected.
    pub(crate) fn release(&self, source: &Source) {
        self.with(source, |tally| tally.recorded = tally.recorded.saturating_sub(1));
    }

    /// Counts an unrecorded rejection. Returns whether to report now, which is ever more rarely.
    pub(crate) fn count(&self, source: &Source) -> bool {
        self.with(source, |tally| {
            tally.counted += 1;
            tally.unreported += 1;
            tally.counted.is_power_of_two()
        })
    }

    /// Returns the number of rejections that were counted since the last call.
    pub(crate) fn take_unreported(&self, source: &Source) -> u64 {
        self.with(source, |tally| std::mem::take(&mut tally.unreported))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_rejections_use_up_the_limit_and_only_for_a_period() {
        let rejections = Rejections::default();
        let source = |route: &str| ("ann".to_owned(), Arc::from(route));
        let reserved = |route| (0..100).filter(|_| rejections.reserve(&source(route))).count();
        assert_eq!([reserved("/a"), reserved("/a"), reserved("/b")], [16, 0, 16]);
        rejections.release(&source("/a"));
        assert_eq!(reserved("/a"), 1);
        assert_eq!((0..1000).filter(|_| rejections.count(&source("/a"))).count(), 10);
        tokio::time::advance(PERIOD).await;
        assert_eq!(reserved("/a"), 16);
        assert_eq!(rejections.take_unreported(&source("/a")), 1000);
    }
}
