//! Types for copying a running journal: holding a shard's writes, and reading its changes.

use std::future::Future;

use futures_util::future::BoxFuture;

use crate::{
    error::JournalError,
    id::{EntityId, Position, Seq},
    record::EventRecord,
};

/// A pause in a shard's writes, which ends when this value is released or dropped. See
/// [`Archive::hold`](crate::Archive::hold).
#[must_use = "dropping a hold ends it"]
pub struct Hold {
    guard: Box<dyn Send>,
    position: BoxFuture<'static, Result<Position, JournalError>>,
}

impl Hold {
    /// Creates a hold that ends when `guard` is dropped. `position` is first polled after that.
    pub fn new(
        guard: impl Send + 'static,
        position: impl Future<Output = Result<Position, JournalError>> + Send + 'static,
    ) -> Self {
        Self { guard: Box::new(guard), position: Box::pin(position) }
    }

    /// Lets writes continue immediately. The future returns the position that separates the writes
    /// before the hold from those after it, once the earlier ones are committed. It fails if
    /// another node may have written to the shard in the meantime.
    pub fn release(self) -> BoxFuture<'static, Result<Position, JournalError>> {
        drop(self.guard);
        self.position
    }
}

/// The changes in a range of a shard's log. See [`Archive::changes`](crate::Archive::changes).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Changes {
    /// The events in commit order, including those that were deleted later if they still exist.
    pub records: Vec<EventRecord>,
    /// The deletions in commit order, each with its inclusive upper sequence number.
    pub deleted: Vec<(EntityId, Seq)>,
    /// The end of the range that was read.
    pub through: Position,
    /// Whether some deletions, and events that are deleted by now, may be missing.
    /// [`Archive::deleted_since`](crate::Archive::deleted_since) lists the affected entities.
    pub compacted: bool,
}
