//! What a peer sends before its session is announced here: kept until then, so much of it as may be.

use bytes::Bytes;

use super::config::LinkConfig;

/// What a parcel costs beside its bytes, so that empty ones are bounded too.
const PARCEL_COST: usize = 32;

/// Parcels that came early.
pub(crate) struct Early {
    parcels: Vec<Bytes>,
    /// How many bytes may still come.
    room: usize,
}

impl Early {
    /// With room for all frames that may be under way from a peer with the same settings, and more for signs
    /// of life.
    pub(crate) fn new(config: &LinkConfig) -> Self {
        Self { parcels: Vec::new(), room: 2 * config.control_window_bytes }
    }

    /// False where there is no room for it.
    pub(crate) fn keep(&mut self, records: Bytes) -> bool {
        let Some(room) = self.room.checked_sub(records.len() + PARCEL_COST) else { return false };
        self.room = room;
        self.parcels.push(records);
        true
    }

    pub(crate) fn take(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.parcels)
    }
}
