//! What backups need from a journal.

use super::Pending;
use crate::{
    changes::{Changes, Hold},
    error::JournalError,
    id::{EntityId, Position, Seq, ShardId},
};

/// The part of a journal that lets backups and exports copy it while it runs.
pub trait Archive: Send + Sync {
    /// Queues the writes to a shard that this node owns, instead of proposing them, until the hold
    /// ends. Writes that are already proposed continue.
    ///
    /// If all shards are held at one moment, their [positions](Hold::release) form a consistent
    /// cut: a state that a crash of all nodes at that moment could have left.
    ///
    /// # Errors
    ///
    /// Fails if this node does not own the shard.
    fn hold(&self, shard: ShardId) -> Result<Hold, JournalError>;

    /// Reads a shard's changes after position `after`, up to `through` or about `max_bytes`.
    ///
    /// Unlike [`follow`](super::Journal::follow), this reports deletions, and does not filter out
    /// deleted events. `through` must come from a [`barrier`](super::Consensus::barrier) or a hold,
    /// and be applied on this node.
    fn changes(
        &self,
        shard: ShardId,
        after: Position,
        through: Position,
        max_bytes: usize,
    ) -> Pending<Changes>;

    /// Lists up to `max` entities that may have had events deleted after position `since`, with
    /// their deletion points. The order and the meaning of `after` are those of
    /// [`entities`](super::Journal::entities).
    fn deleted_since(
        &self,
        shard: ShardId,
        since: Position,
        after: Option<&EntityId>,
        max: usize,
    ) -> Pending<Vec<(EntityId, Seq)>>;
}
