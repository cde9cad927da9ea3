//! The node's uptime, and its watch on the wall clock.

use std::{
    sync::atomic::{AtomicU64, Ordering::SeqCst},
    time::Duration,
};

use duractor_journal::Env;
use tokio::time::Instant;

use crate::runtime::clock_watch::ClockWatch;

/// The node's clocks.
pub(crate) struct Time {
    /// The origin for millisecond timestamps, which keeps them small.
    pub(crate) start: Instant,
    pub(crate) clock_watch: ClockWatch,
    /// Until when a test has paused the periodic checks, by [`millis`](Self::millis).
    polling_paused_until: AtomicU64,
}

impl Time {
    pub(crate) fn new(env: &Env) -> Self {
        let clock_watch = ClockWatch::new(&*env.clock);
        Self { start: Instant::now(), clock_watch, polling_paused_until: AtomicU64::new(0) }
    }

    /// Returns the milliseconds since the node started.
    pub(crate) fn millis(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.start).as_millis() as u64
    }

    pub(crate) fn pause_polling(&self, time: Duration) {
        self.polling_paused_until.store(self.millis(Instant::now() + time), SeqCst);
    }

    /// Returns for how much longer a test has paused the periodic checks.
    pub(crate) fn polling_pause(&self) -> Duration {
        let until = self.polling_paused_until.load(SeqCst);
        Duration::from_millis(until.saturating_sub(self.millis(Instant::now())))
    }
}
