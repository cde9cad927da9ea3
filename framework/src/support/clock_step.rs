//! Detection of steps of the wall clock, by comparing it with the monotonic clock.

use std::time::Duration;

use duractor_journal::{Timestamp, env::Clock};
use tokio::time::Instant;

/// The largest difference between two clocks that does not count as a step.
pub(crate) const STEP_TOLERANCE: Duration = Duration::from_secs(2);

/// A jump of the wall clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClockStep {
    /// What the clock would have shown when the step was noticed.
    pub(crate) from: Timestamp,
    /// What it showed instead.
    pub(crate) to: Timestamp,
}

impl ClockStep {
    /// Returns the step between two times, unless they are within [`STEP_TOLERANCE`].
    pub(crate) fn between(from: Timestamp, to: Timestamp) -> Option<Self> {
        Some(Self { from, to }).filter(|step| step.size() > STEP_TOLERANCE)
    }

    pub(crate) fn is_backward(&self) -> bool {
        self.to < self.from
    }

    pub(crate) fn size(&self) -> Duration {
        Duration::from_millis(self.from.0.abs_diff(self.to.0))
    }
}

/// The previous reading of both clocks.
#[derive(Debug, Default)]
pub(crate) struct StepDetector(Option<(Timestamp, Instant)>);

impl StepDetector {
    /// Returns the step that the clock has made since the previous call, if any.
    pub(crate) fn check(&mut self, clock: &dyn Clock) -> Option<ClockStep> {
        let now = Instant::now();
        let wall = clock.now();
        // A thread that was paused between the two readings would see a step.
        if now.elapsed() > STEP_TOLERANCE / 2 {
            return None;
        }
        let (last_wall, last) = self.0.replace((wall, now))?;
        ClockStep::between(last_wall.plus(now.saturating_duration_since(last)), wall)
    }
}
