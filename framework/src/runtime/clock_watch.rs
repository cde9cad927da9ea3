//! The node's record of steps of its wall clock.

use std::{
    sync::atomic::{AtomicI64, Ordering::Relaxed},
    time::Duration,
};

use duractor_journal::{Timestamp, env::Clock};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::support::clock_step::{ClockStep, STEP_TOLERANCE, StepDetector};

/// Logs each step of the wall clock once, and remembers the latest backward one.
#[derive(Debug)]
pub(crate) struct ClockWatch {
    watched: Mutex<Watched>,
    start: Instant,
    /// The wall clock's *offset*: its reading minus the time since `start`, in milliseconds.
    offset: AtomicI64,
    /// The least offset that the clock has ever had.
    least_offset: AtomicI64,
}

#[derive(Debug, Default)]
struct Watched {
    detector: StepDetector,
    last_backward: Option<ClockStep>,
    /// The earlier offsets that no later one is below, each with the time at which it ended.
    offsets: Vec<(i64, Instant)>,
}

impl ClockWatch {
    pub(crate) fn new(clock: &dyn Clock) -> Self {
        let (start, offset) = (Instant::now() + clock.skipped(), clock.now().0 as i64);
        let (offset, least_offset) = (offset.into(), offset.into());
        let watch = Self { watched: Mutex::default(), start, offset, least_offset };
        watch.check(clock);
        watch
    }

    /// Returns the earliest present time that any reading of the wall clock in the last `age` implies.
    /// What was stamped more than `age` before that time is really as old, whatever steps the clock has
    /// made since the node started.
    pub(crate) fn earliest_now(&self, clock: &dyn Clock, age: Duration) -> Timestamp {
        let (wall, now) = (clock.now(), Instant::now() + clock.skipped());
        let elapsed = now.saturating_duration_since(self.start).as_millis() as i64;
        let offset = (wall.0 as i64).saturating_sub(elapsed);
        let is_step =
            |earlier: i64| u128::from(offset.abs_diff(earlier)) > STEP_TOLERANCE.as_millis();
        if !is_step(self.offset.load(Relaxed)) && !is_step(self.least_offset.load(Relaxed)) {
            return wall;
        }
        let offsets = &mut self.watched.lock().offsets;
        let earlier = self.offset.load(Relaxed);
        if is_step(earlier) {
            offsets.retain(|(offset, _)| *offset < earlier);
            offsets.push((earlier, now));
            self.offset.store(offset, Relaxed);
            self.least_offset.fetch_min(offset, Relaxed);
        }
        let recent = offsets.iter().find(|(_, end)| now.saturating_duration_since(*end) <= age);
        let least = recent.map_or(offset, |(least, _)| offset.min(*least));
        Timestamp(least.saturating_add(elapsed).max(0) as u64)
    }

    /// Checks for a new step, and returns the latest backward step since the node started.
    pub(crate) fn check(&self, clock: &dyn Clock) -> Option<ClockStep> {
        let mut watched = self.watched.lock();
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
