//! Latency recording from many concurrent tasks.

use std::time::Duration;

use hdrhistogram::Histogram;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// Number of histograms. Fewer increase lock contention; more use more memory.
const PARTS: usize = 16;
/// Upper bound to which latencies are clamped, in nanoseconds: 10 minutes.
const LONGEST: u64 = 600_000_000_000;

/// Latencies in nanoseconds, each with the number of its calls.
pub(crate) type Counts = Vec<(u64, u64)>;

/// A latency histogram, striped so that tasks can record independently.
pub(crate) struct Latency {
    parts: Vec<Mutex<Histogram<u64>>>,
}

impl Latency {
    pub(crate) fn new() -> Result<Self, hdrhistogram::CreationError> {
        let part = |_| Histogram::new_with_bounds(1, LONGEST, 3).map(Mutex::new);
        Ok(Self { parts: (0..PARTS).map(part).collect::<Result<_, _>>()? })
    }

    /// Records one call by the given task.
    pub(crate) fn record(&self, task: usize, took: Duration) {
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(LONGEST).clamp(1, LONGEST);
        self.parts[task % PARTS].lock().saturating_record(nanos);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.parts.iter().all(|part| part.lock().is_empty())
    }

    /// Removes and returns what was recorded.
    pub(crate) fn take(&self) -> Counts {
        let mut counts = Counts::new();
        for mut part in self.parts.iter().map(Mutex::lock) {
            counts.extend(
                part.iter_recorded().map(|it| (it.value_iterated_to(), it.count_at_value())),
            );
            part.reset();
        }
        counts
    }

    pub(crate) fn add(&self, counts: &Counts) {
        let mut part = self.parts[0].lock();
        counts.iter().for_each(|(nanos, calls)| part.saturating_record_n(*nanos, *calls));
    }

    /// Merges all stripes into a summary.
    pub(crate) fn total(&self) -> Summary {
        let mut all = self.parts[0].lock().clone();
        for part in &self.parts[1..] {
            // All stripes have the same bounds, so merging cannot fail.
            let _ = all.add(&*part.lock());
        }
        let micros = |quantile| all.value_at_quantile(quantile) as f64 / 1000.0;
        Summary {
            count: all.len(),
            p50_us: micros(0.5),
            p99_us: micros(0.99),
            p999_us: micros(0.999),
        }
    }
}

/// Summary statistics of a histogram.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub count: u64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub p999_us: f64,
}
