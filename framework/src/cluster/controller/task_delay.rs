//! Measuring how late this node's tasks run, as under a CPU quota or on blocked workers.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// The number of timers whose delays are averaged, which covers four seconds.
const SAMPLES: usize = 16;
/// The number of the longest delays that are ignored, so that a single pause does not count.
const OUTLIERS: usize = 2;

/// Keeps passing the recent mean delay of the current runtime's timers to `report`, in milliseconds.
pub(crate) async fn measure(mut report: impl FnMut(u64)) {
    let mut delays = [0; SAMPLES];
    for at in (0..SAMPLES).cycle() {
        // A fixed interval could keep ending just when a CPU quota's period begins.
        let due = Instant::now() + Duration::from_millis(200 + at as u64 * 37 % 100);
        sleep_until(due).await;
        // Tokio rounds each deadline up to a millisecond.
        delays[at] = (due.elapsed().as_millis() as u64).saturating_sub(1);
        let mut sorted = delays;
        sorted.sort_unstable();
        let kept = &sorted[..SAMPLES - OUTLIERS];
        report(kept.iter().sum::<u64>() / kept.len() as u64);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::advance;

    use super::*;

    /// Returns the highest report of a runtime that runs only after each of these pauses.
    async fn highest(pauses_ms: Vec<u64>) -> u64 {
        let mut highest = 0;
        let mut task = Box::pin(measure(|ms| highest = highest.max(ms)));
        for ms in pauses_ms {
            advance(Duration::from_millis(ms)).await;
            assert!(task.as_mut().now_or_never().is_none());
        }
        drop(task);
        highest
    }

    #[tokio::test(start_paused = true)]
    async fn cpu_quota_counts_and_a_single_pause_does_not() {
        let period = [vec![1; 20], vec![80]].concat();
        assert!((20..40).contains(&highest(period.repeat(100)).await));
        assert_eq!(highest([vec![1; 500], vec![3_000], vec![1; 500]].concat()).await, 0);
    }
}
