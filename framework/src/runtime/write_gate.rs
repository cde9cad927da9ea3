//! Stopping the writes of all of a node's entities for a while.
//!
//! Unlike a [hold](duractor_journal::Archive::hold), this lets the cluster and the archiver go on
//! writing their own records.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst, fence},
    },
    time::Duration,
};

use duractor_journal::{JournalError, ShardId};
use parking_lot::Mutex;
use tokio::time::Instant;

#[derive(Default)]
pub(crate) struct WriteGate {
    /// Spares writers the lock while the gate is open.
    may_be_closed: AtomicBool,
    closed_until: Mutex<Option<Instant>>,
    /// Each write in flight has a clone.
    writes: Arc<()>,
}

impl WriteGate {
    /// Admits a write, which must keep the result until it has committed or failed.
    pub(crate) fn admit(&self, shard: ShardId) -> Result<Arc<()>, JournalError> {
        let write = self.writes.clone();
        fence(SeqCst);
        if self.is_closed() {
            let reason = "a node that it needs for a quorum is shutting down".to_owned();
            return Err(JournalError::Unavailable { shard, reason });
        }
        Ok(write)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.may_be_closed.load(SeqCst) && {
            let until = self.closed_until.lock();
            let is_closed = until.is_some_and(|until| Instant::now() < until);
            self.may_be_closed.store(is_closed, SeqCst);
            is_closed
        }
    }

    /// Rejects new writes for this long. Returns whether all earlier ones have ended.
    pub(crate) fn close_for(&self, time: Duration) -> bool {
        *self.closed_until.lock() = Some(Instant::now() + time);
        self.may_be_closed.store(true, SeqCst);
        fence(SeqCst);
        Arc::strong_count(&self.writes) == 1
    }
}
