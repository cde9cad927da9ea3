//! Durations, and wall clocks that a test controls.

use super::*;

pub const SECOND: Duration = secs(1);

pub const fn secs(count: u64) -> Duration {
    Duration::from_secs(count)
}

pub const fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// A wall clock that advances with Tokio's clock, so that reminders become due. It can be stepped.
pub struct WallClock {
    pub start: Instant,
    start_ms: u64,
    pub ahead_ms: AtomicI64,
}

impl WallClock {
    pub fn starting_at(start_ms: u64) -> Arc<Self> {
        Arc::new(Self { start: Instant::now(), start_ms, ahead_ms: AtomicI64::new(0) })
    }
}

impl Clock for WallClock {
    fn now(&self) -> Timestamp {
        let unstepped = self.start_ms + self.start.elapsed().as_millis() as u64;
        Timestamp(unstepped.saturating_add_signed(self.ahead_ms.load(SeqCst)))
    }
}

/// A wall clock that moves only when it is set.
#[derive(Default)]
pub struct ManualClock(pub AtomicU64);

impl Clock for ManualClock {
    fn now(&self) -> Timestamp {
        Timestamp(self.0.load(SeqCst))
    }
}

pub fn env_with(clock: Arc<dyn Clock>) -> Env {
    Env { clock, ..Env::production() }
}
