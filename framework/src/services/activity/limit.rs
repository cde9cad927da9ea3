//! The limits of an activity across the cluster.

use std::time::Duration;

use serde::{Deserialize, Serialize};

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

    pub(super) fn is_zero(self) -> bool {
        self.concurrency == Some(0) || self.rate.is_some_and(|(attempts, _)| attempts == 0)
    }
}
