//! Exponential backoff.

use std::time::Duration;

/// A delay that doubles up to a maximum.
#[derive(Debug, Clone)]
pub struct Backoff {
    /// The next delay.
    pub delay: Duration,
    /// The longest delay to which it doubles.
    pub max: Duration,
}

impl Backoff {
    /// Creates a backoff from its first and its longest delay, in milliseconds.
    #[must_use]
    pub const fn from_millis(first: u64, max: u64) -> Self {
        Self { delay: Duration::from_millis(first), max: Duration::from_millis(max) }
    }

    /// Returns the current delay, and doubles it for the next call.
    pub fn advance(&mut self) -> Duration {
        let doubled = self.after(1);
        std::mem::replace(&mut self.delay, doubled)
    }

    /// Returns the delay after this many more failures.
    #[must_use]
    pub fn after(&self, failures: u32) -> Duration {
        self.delay.saturating_mul(1 << failures.min(31)).min(self.max)
    }
}
