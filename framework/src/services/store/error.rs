//! Store errors.

use duractor_journal::{CommitStatus, EntityId, InvalidId};

use super::value::{MAX_VALUE_BYTES, Version};
use crate::{codec::CodecError, entity::error::AskError, services::transaction::TransactionError};

/// The reason why an operation of a [`Store`](super::Store) failed.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The key does not have the expected version. Nothing was written.
    #[error("{entity} {}, which the write did not expect", match .actual {
        Some(version) => format!("has version {version}"),
        None => "has no value".to_owned(),
    })]
    Conflict {
        /// The key's entity.
        entity: EntityId,
        /// The key's current version, or `None` if it has no value.
        actual: Option<Version>,
    },
    /// The encoded value has more than [`MAX_VALUE_BYTES`]. Nothing was sent.
    #[error("the value is too large: the limit is {MAX_VALUE_BYTES} bytes when encoded")]
    TooLarge,
    /// The key is invalid.
    #[error(transparent)]
    InvalidKey(#[from] InvalidId),
    /// The value cannot be encoded, or the stored one cannot be decoded.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// Other writes kept replacing or deleting the key while a large value was transferred. Nothing
    /// was written, and a retry may succeed.
    #[error("the transfer of a large value of {entity} was interrupted by other writes")]
    Interrupted {
        /// The key's entity.
        entity: EntityId,
    },
    /// The journal lacks chunks of the key's value, for example after a partial import. Save or
    /// delete the key.
    #[error("chunks of the value of {entity} are missing")]
    MissingChunks {
        /// The key's entity.
        entity: EntityId,
    },
    /// A command to the key's entity failed.
    #[error(transparent)]
    Ask(#[from] AskError),
    /// A transaction failed for another reason than a version conflict.
    #[error(transparent)]
    Transaction(#[from] TransactionError),
}

impl StoreError {
    /// Returns whether a write may have taken effect. If so, repeat it only with the same
    /// [request id](super::StoreWrite::request_id) or with an expected version.
    #[must_use]
    pub fn commit_status(&self) -> CommitStatus {
        match self {
            Self::Ask(error) => error.commit_status(),
            Self::Transaction(error) => error.commit_status(),
            _ => CommitStatus::None,
        }
    }

    /// Returns whether the same operation may succeed a little later.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Ask(error) | Self::Transaction(TransactionError::Failed { error, .. }) => {
                error.is_transient()
            }
            Self::Transaction(error) => !matches!(error, TransactionError::Invalid { .. }),
            Self::Interrupted { .. } => true,
            _ => false,
        }
    }
}
