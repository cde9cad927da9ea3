//! The errors of queries.

use duractor_journal::{EntityId, Seq, ShardId};

use crate::{codec::CodecError, entity::error::AskError};

/// The reason why a query failed. A query changes nothing, so it is always safe to repeat.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum QueryError {
    /// The text is not an [`EventCursor`](crate::query::EventCursor) or a
    /// [`WatchCursor`](crate::watch::WatchCursor).
    #[error("invalid cursor: it is damaged or incomplete, or did not come from an event query")]
    InvalidCursor,
    /// The cursor is from another [lineage](crate::cluster::Lineage), whose positions mean nothing in this
    /// one. Discard what was built from the events, and start from the beginning.
    #[error(
        "the cursor is from lineage {cursor}, but the data has lineage {current} because of a \
         restore or a forced new cluster; start again from the beginning"
    )]
    OtherLineage {
        /// The number of the cursor's lineage.
        cursor: u64,
        /// The number of the current lineage.
        current: u64,
    },
    /// The cursor is from a cluster with another number of shards.
    #[error("the cursor is from a cluster with {cursor} shards, but this one has {current}")]
    OtherShardCount {
        /// The number of shards in the cursor.
        cursor: usize,
        /// The number of shards in this cluster.
        current: u16,
    },
    /// The cursor is beyond the end of a shard, so it is not from this data.
    #[error("the cursor is beyond the end of {shard}, so it is from another cluster or disk")]
    CursorAhead {
        /// The shard.
        shard: ShardId,
    },
    /// A stored event does not fit the query's types. This is the only error after which a stream
    /// continues.
    #[error("cannot decode event {seq} of {entity}: {error}")]
    Undecodable {
        /// The event's entity.
        entity: EntityId,
        /// The event's sequence number.
        seq: Seq,
        /// The cause, which names the event's type.
        error: CodecError,
    },
    /// The state at that point needs events that are deleted, and no snapshot replaces them.
    #[error(
        "that state of {entity} is no longer stored: its events up to {deleted_to} are deleted"
    )]
    EventsDeleted {
        /// The entity.
        entity: EntityId,
        /// The sequence number of the last deleted event.
        deleted_to: Seq,
    },
    /// The stored events do not produce a state, or the state does not fit the caller's type.
    #[error("cannot recover the state of {entity}: {reason}")]
    UnreadableState {
        /// The entity.
        entity: EntityId,
        /// The cause, which can quote a payload.
        reason: String,
    },
    /// A shard could not be read within the timeout.
    #[error("{shard} cannot be read: {reason}")]
    Unavailable {
        /// The shard.
        shard: ShardId,
        /// Why the last attempt failed.
        reason: String,
    },
    /// Any other failure, such as [`AskError::ShuttingDown`], [`AskError::Erased`] or corruption.
    #[error(transparent)]
    Failed(#[from] AskError),
    /// A [watch](crate::watch::Watch) needs events that are deleted. Read the entity's state, and
    /// watch from its revision.
    #[error("the watch of {entity} has fallen behind: its events up to {deleted_to} are deleted")]
    MissedEvents {
        /// The entity.
        entity: EntityId,
        /// The sequence number of the last deleted event.
        deleted_to: Seq,
    },
    /// A [watch](crate::watch::Watch) is to resume after an event that the entity does not have.
    #[error(
        "the cursor is beyond the newest event of {entity}, which is {newest}, so it is from \
         another entity or from before a restore"
    )]
    SeqAhead {
        /// The entity.
        entity: EntityId,
        /// The sequence number of its newest event.
        newest: Seq,
    },
}

impl QueryError {
    /// Returns whether the same query may succeed a little later, on this or another node.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Unavailable { .. } => true,
            Self::Failed(error) => error.is_transient(),
            _ => false,
        }
    }

    /// Converts the error of a read, which has no outcome that could be unknown.
    pub(crate) fn of_read(shard: ShardId, error: AskError) -> Self {
        let reason = match error {
            AskError::ShuttingDown | AskError::NodeFailed { .. } => return Self::Failed(error),
            AskError::Timeout { .. } | AskError::Lost { .. } | AskError::OutcomeUnknown { .. } => {
                "its owner did not reply".to_owned()
            }
            AskError::NotOwner { .. } => "it has no leader that can be reached".to_owned(),
            AskError::Unavailable { reason, .. } => reason,
            error if error.is_transient() => error.to_string(),
            error => return Self::Failed(error),
        };
        Self::Unavailable { shard, reason }
    }
}
