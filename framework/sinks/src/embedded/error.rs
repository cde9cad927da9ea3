//! The errors of an embedded read model.

use std::fmt::Display;

use duractor::projection::SinkError;

/// The reason that a read model cannot answer. Reads never have an effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// This node has not finished building its copy, so an answer could be incomplete. Retry later.
    #[error("the read model is still being built on this node; {built} shards are complete")]
    #[non_exhaustive]
    Building {
        /// The number of shards that are complete.
        built: u16,
    },
    /// This node's copy lacks events that were deleted before it could receive them.
    #[error(
        "the read model lacks events that were deleted before it was built; if it does not need \
         them, register it with `ProjectionSpec::allow_missed_events`"
    )]
    Incomplete,
    /// The file cannot be used, or the node has shut down. A damaged file is rebuilt.
    #[error("the read model is unavailable: {reason}")]
    #[non_exhaustive]
    Unavailable {
        /// The cause.
        reason: String,
    },
    /// The sink of the active version does not declare this row type, index or total.
    #[error("this version of the read model does not declare {name}; add it to the sink")]
    #[non_exhaustive]
    Undeclared {
        /// The name of the index, the total or the row type.
        name: &'static str,
    },
    /// A page cursor is malformed, or belongs to another query.
    #[error("the page cursor is malformed or belongs to another query")]
    InvalidCursor,
    /// A row or a key cannot be encoded.
    #[error("invalid value: {reason}")]
    #[non_exhaustive]
    InvalidValue {
        /// The cause.
        reason: String,
    },
}

impl ReadError {
    pub(super) fn unavailable(reason: impl Display) -> Self {
        Self::Unavailable { reason: reason.to_string() }
    }

    pub(super) fn invalid(reason: impl Display) -> Self {
        Self::InvalidValue { reason: reason.to_string() }
    }
}

impl From<ReadError> for SinkError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::InvalidValue { .. } => Self::rejected(error),
            _ => Self::unavailable(error),
        }
    }
}

pub(super) type Result<T, E = ReadError> = std::result::Result<T, E>;
