//! The entities that this node has quarantined most recently, for the stream of cluster events.

use duractor_journal::EntityId;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::support::ring::Ring;

type Entries = Ring<(Instant, EntityId), 256>;

/// The latest quarantines with their times. It has no reasons, because they can quote payloads.
#[derive(Default)]
pub(crate) struct QuarantineLog(Mutex<Entries>);

impl QuarantineLog {
    pub(crate) fn push(&self, entity: &EntityId) {
        self.lock().push((Instant::now(), entity.clone()));
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Entries> {
        self.0.lock()
    }
}
