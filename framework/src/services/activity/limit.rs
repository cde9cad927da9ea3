//! The limits of an activity across the cluster.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The longest period whose turns are not stored. A new gate waits until they have left it.
const SHORT_PERIOD: Duration = Duration::from_secs(1);
/// The most by which a turn counts longer than its period.
const MAX_MARGIN: Duration = Duration::from_millis(200);

/// A limit on the attempts of an activity, on all nodes together. The default limits nothing,
/// and a node refuses a limit of zero. See
/// [`ActivitySettings::limit`](super::ActivitySettings::limit).
// Nodes exchange this type, so its fields must stay in this order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[must_use]
pub struct Limit {
    pub(super) concurrency: Option<u32>,
    pub(super) rate: Option<(u32, Duration)>,
}

impl Limit {
    /// Sets how many attempts run at once.
    pub fn concurrency(self, attempts: u32) -> Self {
        Self { concurrency: Some(attempts), ..self }
    }

    /// Sets how many attempts begin in any `period`. The period is at most a year.
    pub fn rate(self, attempts: u32, period: Duration) -> Self {
        let period = period.min(Duration::from_hours(365 * 24));
        Self { rate: Some((attempts, period)), ..self }
    }

    /// Returns how long a turn counts toward the rate. That exceeds the period, because some turns
    /// take longer than others to reach their node.
    pub(super) fn span(self) -> Duration {
        self.rate.map_or(Duration::ZERO, |(_, period)| period + (period / 50).min(MAX_MARGIN))
    }

    /// Returns the time between two turns at an even pace.
    pub(super) fn interval(self) -> Duration {
        self.rate.map_or(Duration::ZERO, |(most, period)| period / most)
    }

    /// Returns whether the rate's turns are stored.
    pub(super) fn is_stored(self) -> bool {
        self.rate.is_some_and(|(_, period)| period > SHORT_PERIOD)
    }

    pub(super) fn is_zero(self) -> bool {
        self.concurrency == Some(0) || self.rate.is_some_and(|(attempts, _)| attempts == 0)
    }
}
