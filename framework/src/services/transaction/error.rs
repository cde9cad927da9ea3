//! Transaction errors.

use bytes::Bytes;
use duractor_journal::{CommitStatus, EntityId, ShardId};

use crate::{
    codec::command::{Command, decode_reply},
    entity::error::AskError,
};

/// Error returned by a transaction.
///
/// [`TransactionError::commit_status`] reports whether the transaction may have taken effect. A
/// transaction never takes effect partially.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum TransactionError {
    /// An entity vetoed the transaction with [`Effect::veto`](crate::Effect::veto). Nothing was
    /// executed.
    #[error("transaction vetoed by {}", .0.entity)]
    Vetoed(Veto),
    /// An entity is locked by another transaction, or has earlier events still to write. Nothing
    /// was executed, and the transaction can be retried.
    ///
    /// Returned only if the transaction ran out of time or [retries are
    /// disabled](crate::transaction::Transaction::without_retries).
    #[error("{entity} is locked by another transaction")]
    Conflict {
        /// The locked entity.
        entity: EntityId,
    },
    /// A command could not be executed, so none of the transaction was.
    #[error("transaction command for {entity} was not executed: {error}")]
    Failed {
        /// The entity whose command failed.
        entity: EntityId,
        /// The cause. Whatever commit status this error reports, no part of the transaction took
        /// effect.
        error: AskError,
    },
    /// The transaction was not decided in time and was aborted. Nothing was executed.
    #[error("transaction aborted because it was not decided in time")]
    Aborted,
    /// The transaction has no commands, too many, or two for one entity.
    #[error("invalid transaction: {reason}")]
    Invalid {
        /// Why the transaction is invalid.
        reason: String,
    },
    /// It is not known, or not yet known, whether the transaction committed.
    ///
    /// If it has a [`request_id`](crate::transaction::Transaction::request_id), run it again with the same ID.
    /// That run either returns the original result or executes the transaction.
    #[error("transaction outcome is unknown: {error}")]
    OutcomeUnknown {
        /// The cause.
        error: AskError,
    },
}

/// An entity's veto of a transaction, with its reply.
#[derive(Debug, Clone)]
pub struct Veto {
    pub(crate) entity: EntityId,
    pub(crate) reply: Bytes,
}

impl Veto {
    /// Returns the entity that vetoed the transaction.
    #[must_use]
    pub fn entity(&self) -> &EntityId {
        &self.entity
    }

    /// Returns the vetoing reply, or `None` if it is not a reply to command `C`.
    #[must_use]
    pub fn reply<C: Command>(&self) -> Option<C::Reply> {
        decode_reply::<C>(&self.reply).ok()
    }
}

impl TransactionError {
    /// Returns whether the transaction may have taken effect.
    ///
    /// [`CommitStatus::None`] means that no part of it has taken effect or ever will. With a
    /// [`request_id`](crate::transaction::Transaction::request_id), this covers only finished runs; another run
    /// that is still in progress may yet commit.
    #[must_use]
    pub fn commit_status(&self) -> CommitStatus {
        match self {
            TransactionError::OutcomeUnknown { .. } => CommitStatus::Unknown,
            _ => CommitStatus::None,
        }
    }

    /// Converts this error to `OutcomeUnknown`, because an earlier attempt may have committed or
    /// may still be in progress.
    pub(super) fn after_unknown(self, shard: ShardId) -> Self {
        if self.commit_status() == CommitStatus::Unknown {
            return self;
        }
        if let Self::Failed { error: error @ AskError::Standby { .. }, .. } = self {
            return Self::OutcomeUnknown { error };
        }
        let reason =
            format!("an earlier attempt may have committed; the last attempt failed with: {self}");
        TransactionError::OutcomeUnknown { error: AskError::OutcomeUnknown { shard, reason } }
    }
}
