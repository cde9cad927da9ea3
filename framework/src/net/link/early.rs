//! A bounded buffer for data that a peer sends before its session is announced on this node.

use bytes::Bytes;

use super::config::LinkConfig;

/// The overhead charged per control frame, so that empty ones are bounded too.
const FRAME_OVERHEAD: usize = 32;

/// Control frames that arrived before the link was announced.
pub(crate) struct EarlyBuffer {
    parcels: Vec<Bytes>,
    /// The remaining capacity in bytes.
    remaining: usize,
}

impl EarlyBuffer {
    /// Creates a buffer large enough for all frames that a peer with the same settings may have in
    /// flight, plus its heartbeats.
    pub(crate) fn new(config: &LinkConfig) -> Self {
        Self { parcels: Vec::new(), remaining: 2 * config.control_window_bytes }
    }

    /// Buffers a control frame. Returns false if it does not fit.
    pub(crate) fn keep(&mut self, records: Bytes) -> bool {
        let Some(remaining) = self.remaining.checked_sub(records.len() + FRAME_OVERHEAD) else {
            return false;
        };
        self.remaining = remaining;
        self.parcels.push(records);
        true
    }

    pub(crate) fn take(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.parcels)
    }
}
