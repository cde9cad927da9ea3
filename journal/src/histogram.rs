//! Latency histograms with fixed buckets, cheap enough to record every operation.

use std::{
    iter::Sum,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

const BOUNDS_US: [u64; 19] = [
    10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000,
    500_000, 1_000_000, 2_500_000, 5_000_000, 10_000_000,
];
const BUCKETS: usize = BOUNDS_US.len() + 1;

/// A histogram of durations, each rounded to the nearest microsecond.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Histogram {
    counts: [u64; BUCKETS],
    sum_us: u64,
}

impl Histogram {
    /// The inclusive upper bound of each bucket but the last, in microseconds.
    pub const BOUNDS_US: &[u64] = &BOUNDS_US;

    /// Returns the number of durations in each bucket, not including those in lower buckets. The
    /// last bucket has those above the highest bound.
    #[must_use]
    pub fn counts(&self) -> &[u64] {
        &self.counts
    }

    /// Returns the number of durations.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Returns the sum of the durations.
    #[must_use]
    pub fn total(&self) -> Duration {
        Duration::from_micros(self.sum_us)
    }

    /// Returns each bucket's upper bound in seconds, with the number of durations up to that bound.
    /// The last bound is infinite.
    pub fn cumulative(&self) -> impl Iterator<Item = (f64, u64)> {
        let bounds = BOUNDS_US.iter().map(|us| *us as f64 / 1e6).chain([f64::INFINITY]);
        bounds.zip(self.counts.iter().scan(0, |sum, count| {
            *sum += count;
            Some(*sum)
        }))
    }
}

impl Sum for Histogram {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), |mut all, part| {
            all.counts.iter_mut().zip(part.counts).for_each(|(all, part)| *all += part);
            all.sum_us = all.sum_us.wrapping_add(part.sum_us);
            all
        })
    }
}

/// A [`Histogram`] that several threads can record into. It shares no cache line with other data.
#[doc(hidden)]
#[derive(Debug, Default)]
#[repr(align(64))]
pub struct AtomicHistogram {
    counts: [AtomicU64; BUCKETS],
    sum_us: AtomicU64,
}

impl AtomicHistogram {
    /// Records a duration.
    #[inline]
    pub fn record(&self, took: Duration) {
        let fraction = u64::from((took.subsec_nanos() + 500) / 1_000);
        let us = took.as_secs().saturating_mul(1_000_000).saturating_add(fraction);
        self.counts[BOUNDS_US.partition_point(|bound| *bound < us)].fetch_add(1, Relaxed);
        self.sum_us.fetch_add(us, Relaxed);
    }

    /// Returns the durations so far. A concurrent one may be in only the counts or the sum.
    #[must_use]
    pub fn read(&self) -> Histogram {
        let counts = self.counts.each_ref().map(|count| count.load(Relaxed));
        Histogram { counts, sum_us: self.sum_us.load(Relaxed) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_inclusive_and_the_sum_is_exact() {
        let (one, other) = (AtomicHistogram::default(), AtomicHistogram::default());
        [0, 10, 11].into_iter().for_each(|us| one.record(Duration::from_micros(us)));
        other.record(Duration::from_secs(11));
        let all: Histogram = [one.read(), other.read()].into_iter().sum();
        assert_eq!((all.count(), all.total()), (4, Duration::from_micros(11_000_021)));
        let buckets: Vec<_> = all.cumulative().collect();
        assert_eq!(buckets[..3], [(0.00001, 2), (0.000025, 3), (0.00005, 3)]);
        assert_eq!(buckets[BUCKETS - 2..], [(10.0, 3), (f64::INFINITY, 4)]);
    }
}
