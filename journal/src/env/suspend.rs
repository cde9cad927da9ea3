//! Measurement of the time that a Linux machine spends suspended.
//!
//! `CLOCK_BOOTTIME` keeps running during a suspend and `CLOCK_MONOTONIC` does not, so the offset
//! between them grows by the length of each suspend. The clocks cannot be read at the same instant,
//! and a thread that is preempted between two readings must not report a suspend.

use std::{
    sync::atomic::{AtomicI64, Ordering::SeqCst},
    time::Duration,
};

use rustix::time::{ClockId, clock_gettime};

/// Changes of the offset up to this many nanoseconds are treated as measurement noise.
const NOISE_NS: i64 = 1_000_000;
/// The number of readings from which the offset is estimated.
const SAMPLES: usize = 4;

/// A meter of the time spent suspended since its creation.
pub(super) struct SuspendMeter {
    /// The offset at creation, in nanoseconds. It can be negative in a time namespace.
    origin: i64,
    /// The offset after the last suspend.
    offset: AtomicI64,
}

impl Default for SuspendMeter {
    fn default() -> Self {
        Self::new(&read_ns)
    }
}

impl SuspendMeter {
    fn new(read: &impl Fn(ClockId) -> i64) -> Self {
        let origin = lower_bound(read);
        Self { origin, offset: AtomicI64::new(origin) }
    }

    pub(super) fn total(&self) -> Duration {
        self.measure(&read_ns)
    }

    fn measure(&self, read: &impl Fn(ClockId) -> i64) -> Duration {
        let threshold = self.offset.load(SeqCst) + NOISE_NS;
        // In this order, a delay between the readings cannot hide a suspend.
        let monotonic = read(ClockId::Monotonic);
        if read(ClockId::Boottime) - monotonic > threshold {
            let offset = lower_bound(read);
            let is_new = |known| (offset > known + NOISE_NS).then_some(offset);
            // Fails if there was no suspend after all, or if another thread has recorded it.
            let _ = self.offset.try_update(SeqCst, SeqCst, is_new);
        }
        Duration::from_nanos(self.offset.load(SeqCst).abs_diff(self.origin))
    }
}

/// Estimates the offset. In this order, a delay between the readings cannot invent a suspend.
fn lower_bound(read: &impl Fn(ClockId) -> i64) -> i64 {
    let sample = |_| read(ClockId::Boottime) - read(ClockId::Monotonic);
    (0..SAMPLES).map(sample).fold(i64::MIN, i64::max)
}

fn read_ns(clock: ClockId) -> i64 {
    let time = clock_gettime(clock);
    time.tv_sec * 1_000_000_000 + time.tv_nsec
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const SECOND: i64 = 1_000_000_000;

    #[test]
    fn suspends_are_counted_and_preemption_is_not() {
        let (now, offset, readings) = (Cell::new(0), Cell::new(-7 * SECOND), Cell::new(0));
        let read = |clock| {
            // The thread is preempted for a second before every fifth reading.
            readings.set(readings.get() + 1);
            now.set(now.get() + if readings.get() % 5 == 0 { SECOND } else { 20 });
            now.get() + if clock == ClockId::Boottime { offset.get() } else { 0 }
        };
        let meter = SuspendMeter::new(&read);
        for total in [0, 3, 6] {
            for _ in 0..20 {
                assert_eq!(meter.measure(&read), Duration::from_secs(total));
            }
            offset.set(offset.get() + 3 * SECOND);
        }
    }

    #[test]
    fn running_machine_is_not_suspended() {
        let meter = SuspendMeter::default();
        assert!((0..10_000).all(|_| meter.total().is_zero()));
    }
}
