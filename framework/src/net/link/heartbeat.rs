//! Monitoring of a peer's heartbeats on one link.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{config::LinkConfig, phi::Arrivals};

/// Tracks when data and heartbeats arrived from a peer.
pub(crate) struct HeartbeatMonitor {
    saw_activity: AtomicBool,
    /// The current silence in milliseconds, counted in local ticks.
    silent_ms: AtomicU64,
    /// The heartbeat intervals and the time of the last heartbeat.
    arrivals: Mutex<(Arrivals, Option<Instant>)>,
}

impl HeartbeatMonitor {
    pub(crate) fn new(config: &LinkConfig) -> Self {
        let arrivals = Arrivals::new(config.heartbeat_ms, config.silence_ms);
        Self {
            saw_activity: AtomicBool::new(true),
            silent_ms: AtomicU64::new(0),
            arrivals: Mutex::new((arrivals, None)),
        }
    }

    /// Records that data arrived from the peer.
    pub(crate) fn saw_activity(&self) {
        if !self.saw_activity.load(SeqCst) {
            self.saw_activity.store(true, SeqCst);
        }
    }

    /// Records a heartbeat.
    pub(crate) fn record_heartbeat(&self) {
        let now = Instant::now();
        let mut arrivals = self.arrivals.lock();
        if let Some(last) = arrivals.1.replace(now) {
            arrivals.0.note(now.saturating_duration_since(last).as_millis() as u64);
        }
    }

    /// Adds `ms` to the silence, or resets it if data has arrived since the last call. Returns the
    /// current silence.
    pub(crate) fn count_silence(&self, ms: u64) -> u64 {
        let silent_ms = match self.saw_activity.swap(false, SeqCst) {
            true => 0,
            false => self.silent_ms.load(SeqCst) + ms,
        };
        self.silent_ms.store(silent_ms, SeqCst);
        silent_ms
    }

    /// Returns the current suspicion level for the peer.
    pub(crate) fn phi(&self) -> Option<f64> {
        self.arrivals.lock().0.phi(self.silent_ms.load(SeqCst))
    }
}
