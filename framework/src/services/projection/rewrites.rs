//! The pacing of the flushes that follow erasures.
//!
//! A local sink rewrites its files to remove erased data from their free space. Its workers continue
//! meanwhile and postpone their flushes, so that all shards' erasures share one rewrite.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::config::ErasureSection;

/// What the workers of one version know about its rewrites.
#[derive(Default)]
pub(super) struct Rewrites(Mutex<State>);

#[derive(Default)]
struct State {
    /// Whether an erasure was applied since the last rewrite began.
    is_needed: bool,
    /// The number of rewrites that have begun.
    begun: u64,
    /// The earliest time of the next one.
    next: Option<Instant>,
    /// How long the last one took.
    took: Duration,
}

impl Rewrites {
    /// Records that the next flush will rewrite the files.
    pub(super) fn request(&self) {
        self.0.lock().is_needed = true;
    }

    /// Runs a flush. If that will rewrite the files, it first waits until a rewrite is due.
    pub(super) async fn pace<T>(
        &self,
        settings: &ErasureSection,
        flush: impl Future<Output = T>,
    ) -> T {
        let begun = self.0.lock().begun;
        let began = loop {
            let due = {
                let (mut state, now) = (self.0.lock(), Instant::now());
                // The flushes that have waited together share the rewrite that the first one begins.
                if !state.is_needed || state.begun > begun {
                    break None;
                }
                let Some(due) = state.next.filter(|due| *due > now) else {
                    (state.is_needed, state.begun) = (false, begun + 1);
                    state.next = Some(now + state.took + settings.pause_after(state.took));
                    break Some(now);
                };
                due
            };
            sleep_until(due).await;
        };
        let flushed = flush.await;
        if let Some(took) = began.map(|began| began.elapsed()) {
            let mut state = self.0.lock();
            (state.took, state.next) = (took, Some(Instant::now() + settings.pause_after(took)));
        }
        flushed
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_rewrites_wait_and_they_take_a_quarter_of_the_time() {
        let (rewrites, settings) = (Rewrites::default(), ErasureSection::default());
        let start = Instant::now();
        let flush = |seconds| {
            rewrites.pace(&settings, async move {
                let began = start.elapsed().as_secs();
                sleep(Duration::from_secs(seconds)).await;
                began
            })
        };
        rewrites.request();
        assert_eq!([flush(1).await, flush(0).await], [0, 1]);
        rewrites.request();
        assert_eq!(join(flush(20), flush(20)).await, (11, 11));
        rewrites.request();
        assert_eq!(flush(1).await, 31 + 60);
    }
}
