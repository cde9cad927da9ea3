//! The node's record of steps of its wall clock.

use duractor_journal::env::Clock;
use parking_lot::Mutex;

use crate::support::clock_step::{ClockStep, StepDetector};

/// Logs each step of the wall clock once, and remembers the latest backward one.
#[derive(Debug, Default)]
pub(crate) struct ClockWatch(Mutex<Watched>);

#[derive(Debug, Default)]
struct Watched {
    detector: StepDetector,
    last_backward: Option<ClockStep>,
}

impl ClockWatch {
    pub(crate) fn new(clock: &dyn Clock) -> Self {
        let watch = Self::default();
        watch.check(clock);
        watch
    }

    /// Checks for a new step, and returns the latest backward step since the node started.
    pub(crate) fn check(&self, clock: &dyn Clock) -> Option<ClockStep> {
        let mut watched = self.0.lock();
        let Some(step) = watched.detector.check(clock) else { return watched.last_backward };
        let by = step.size();
        let now = step.to.0;
        if step.is_backward() {
            watched.last_backward = Some(step);
            tracing::warn!(
                ?by,
                now,
                "the wall clock stepped back; one-time reminders and schedules wait for their \
                 time, and repeating reminders continue"
            );
        } else {
            tracing::warn!(
                ?by,
                now,
                "the wall clock stepped forward; reminders and schedules that it passed fire once"
            );
        }
        watched.last_backward
    }
}
