//! The operations on the splits of shards.

use duractor_journal::{Seq, ShardId, Term};

use super::{Caller, Reply};

#[derive(Clone)]
pub(crate) struct SplitRow {
    pub(crate) parent: ShardId,
    pub(crate) term: Term,
    pub(crate) index: u64,
    pub(crate) pinned: Vec<u64>,
}

/// A split that is to be committed.
pub(crate) struct NewShard {
    pub(crate) shard: ShardId,
    pub(crate) registered: Seq,
    pub(crate) parent: ShardId,
    /// The parent's current epoch.
    pub(crate) epoch: Term,
    pub(crate) pinned: Vec<u64>,
}

/// The splits of the shards.
pub(crate) trait Splits {
    /// Returns all splits, oldest first.
    fn splits(&self) -> Reply<'_, Vec<SplitRow>>;

    /// Raises the schema to version 3. Fails while a node that cannot read that is live.
    fn upgrade(&self) -> Reply<'_, ()>;

    /// Commits a split if the caller has the parent's lease and epoch, and returns whether it did.
    /// The split takes the parent's next index, and begins a term of the caller in both shards.
    fn split(&self, caller: Caller, new: NewShard) -> Reply<'_, bool>;
}
