//! The physical removal of [erased](crate::erasure) data from a journal's files.

use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::{
    error::JournalError,
    id::{EntityId, Seq, ShardId},
};

/// The part of a journal that physically removes erased data. See
/// [`Parts::purger`](crate::Parts::purger).
pub trait Purger: Send + Sync {
    /// Returns the sequence number of the last event in a shard's register on this node. Nodes poll
    /// this, so it must not read from disk each time.
    fn registered(&self, shard: ShardId) -> BoxFuture<'static, Result<Seq, JournalError>>;

    /// Removes the following from this node's files, and returns how many files it rewrote:
    ///
    /// - everything of the entities that were erased before the call, including rejected writes;
    /// - shard data that was replaced or dropped before the call;
    /// - the events of each entity in `deleted` up to its sequence number, which must already be
    ///   [deleted](crate::Journal::delete) and be the last of its batch.
    ///
    /// # Errors
    ///
    /// Fails if the work makes no progress, for example on a full disk. The work done so far is
    /// kept, and the call can be repeated.
    fn purge(&self, deleted: Vec<(EntityId, Seq)>)
    -> BoxFuture<'static, Result<u64, JournalError>>;

    /// Returns how long all purges so far have waited without using the node, for example for an
    /// object store. A node pauses between purges in proportion to the rest of their time.
    fn waited(&self) -> Duration {
        Duration::ZERO
    }
}
