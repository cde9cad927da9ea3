//! Phi accrual failure detection, following Hayashibara, Défago, Yared and Katayama, "The φ Accrual
//! Failure Detector" (SRDS 2004). Pure.
//!
//! The intervals between recent heartbeats are assumed to be normally distributed. The probability
//! of an interval longer than the current silence is then 10^-phi. A peer with steady heartbeats is
//! therefore declared down sooner than one with irregular heartbeats.

use std::collections::VecDeque;

/// The number of intervals in the sample: 10 s at the default of 100 ms. Akka keeps 1,000 of one
/// second each.
const WINDOW: usize = 100;
/// The minimum number of intervals for an estimate: 1 s at the default.
const MIN_SAMPLES: usize = 10;

/// The phi at which a peer is declared down. Under the assumed distribution, one in 10^8 silences
/// is this long by chance. This is also Akka's default.
pub(crate) const THRESHOLD: f64 = 8.0;

/// The intervals between one peer's heartbeats.
#[derive(Debug)]
pub(crate) struct Arrivals {
    window: VecDeque<u32>,
    sum: u64,
    squares: u64,
    /// The minimum standard deviation in milliseconds. A process may not be scheduled for tens of
    /// milliseconds, which a quiet sample would not reflect.
    min_deviation_ms: f64,
    /// Longer intervals are clamped to this, because they have a different cause.
    longest_ms: u32,
}

impl Arrivals {
    /// Creates a detector for heartbeats every `heartbeat_ms`, with a hard silence limit of
    /// `silence_ms`. The minimum deviation is half of the heartbeat interval, so with the defaults
    /// (100 and 500), a steady peer is declared down after 380 ms.
    pub(crate) fn new(heartbeat_ms: u64, silence_ms: u64) -> Self {
        Self {
            window: VecDeque::with_capacity(WINDOW),
            sum: 0,
            squares: 0,
            min_deviation_ms: heartbeat_ms as f64 / 2.0,
            longest_ms: u32::try_from(silence_ms).unwrap_or(u32::MAX),
        }
    }

    /// Records the interval since the previous heartbeat.
    pub(crate) fn note(&mut self, interval_ms: u64) {
        let interval = u32::try_from(interval_ms).unwrap_or(u32::MAX).min(self.longest_ms);
        if self.window.len() == WINDOW
            && let Some(oldest) = self.window.pop_front().map(u64::from)
        {
            self.sum -= oldest;
            self.squares -= oldest * oldest;
        }
        self.window.push_back(interval);
        self.sum += u64::from(interval);
        self.squares += u64::from(interval) * u64::from(interval);
    }

    /// Returns phi for a silence of this length, or `None` if there are too few samples.
    pub(crate) fn phi(&self, silent_ms: u64) -> Option<f64> {
        let count = self.window.len();
        if count < MIN_SAMPLES {
            return None;
        }
        let mean = self.sum as f64 / count as f64;
        let variance = (self.squares as f64 / count as f64 - mean * mean).max(0.0);
        let deviation = variance.sqrt().max(self.min_deviation_ms);
        Some(-log10_tail((silent_ms as f64 - mean) / deviation))
    }
}

/// Returns the base-10 logarithm of the probability that a standard normal variable exceeds `z`.
/// Uses the logistic approximation of Bowling et al. (2009), as Akka and Cassandra do, computed in
/// log space so that it does not underflow an `f64`.
fn log10_tail(z: f64) -> f64 {
    let power = z * (1.5976 + 0.070_566 * z * z);
    // log(1 / (1 + e^power)), without overflow.
    let natural = if power > 30.0 { -power } else { -power.exp().ln_1p() };
    natural / std::f64::consts::LN_10
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(intervals: impl IntoIterator<Item = u64>) -> Arrivals {
        let mut arrivals = Arrivals::new(100, 500);
        intervals.into_iter().for_each(|ms| arrivals.note(ms));
        arrivals
    }

    /// Returns the milliseconds of silence after which the peer is declared down, if that is before
    /// the hard limit.
    fn declared_down_after(arrivals: &Arrivals) -> Option<u64> {
        (0..=500).find(|ms| arrivals.phi(*ms).is_some_and(|phi| phi >= THRESHOLD))
    }

    #[test]
    fn too_few_samples_give_no_estimate() {
        assert_eq!(of([100; 9]).phi(10_000), None);
        assert!(of([100; 10]).phi(10_000).is_some());
    }

    #[test]
    fn phi_grows_with_silence() {
        let arrivals = of([100; 50]);
        let phi = |ms| arrivals.phi(ms).expect("there are enough samples");
        assert!(
            (phi(100) - 0.301).abs() < 0.001,
            "half of all intervals exceed the mean: {}",
            phi(100)
        );
        // The normal distribution's tail at 2 deviations is 0.0228.
        assert!((phi(200) - 1.64).abs() < 0.05, "{}", phi(200));
        let all: Vec<_> = (0..=2_000).step_by(10).map(phi).collect();
        assert!(
            all.windows(2).all(|pair| pair[0] < pair[1]),
            "phi is strictly increasing: {all:?}"
        );
        assert!(phi(100_000).is_finite());
    }

    #[test]
    fn steady_peer_is_declared_down_sooner_than_irregular_peer() {
        let steady = declared_down_after(&of([100; 100]));
        assert!(steady.is_some_and(|ms| (350..=400).contains(&ms)), "{steady:?}");
        let loose = declared_down_after(&of((0..100).map(|n| if n % 2 == 0 { 30 } else { 170 })));
        assert!(loose > steady, "{loose:?}");
        let wild = declared_down_after(&of((0..100).map(|n| if n % 3 == 0 { 400 } else { 50 })));
        assert_eq!(wild, None, "the hard limit is reached first");
    }

    #[test]
    fn old_intervals_are_forgotten() {
        let mut arrivals = of((0..100).map(|n| if n % 3 == 0 { 400 } else { 50 }));
        (0..100).for_each(|_| arrivals.note(100));
        assert_eq!(declared_down_after(&arrivals), declared_down_after(&of([100; 100])));
    }

    #[test]
    fn local_pause_does_not_skew_estimate() {
        let mut arrivals = of([100; 99]);
        arrivals.note(3_600_000);
        let down_after = declared_down_after(&arrivals);
        assert!(down_after.is_some_and(|ms| ms < 460), "{down_after:?}");
    }
}
