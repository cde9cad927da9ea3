//! Errors of leader-only work.

use duractor_journal::{CommitStatus, Member};

use crate::codec::{CodecError, command::Command};

/// The identity and address of the cluster leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderInfo {
    /// The leading member. A node without a cluster is 1.1.
    pub member: Member,
    /// The address at which other nodes reach the leader, if this node knows it.
    pub address: Option<String>,
}

/// An error from leader-only work. [`LeaderError::commit_status`] reports whether the work may have
/// started, and [`LeaderError::is_transient`] whether a retry may succeed.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum LeaderError {
    /// This node is not the leader. Contact the leader, or retry shortly if none is known.
    #[error("this node is not the leader{}", .leader.as_ref().map(describe).unwrap_or_default())]
    NotLeader {
        /// The leader, if this node knows it.
        leader: Option<LeaderInfo>,
    },
    /// The node lost leadership while the work was running, so the work was dropped at an `await`.
    #[error("leadership was lost while the work was running")]
    LeadershipLost,
    /// The leader has no handler registered under this name.
    #[error("the leader has no handler {name:?}")]
    UnknownHandler {
        /// The handler's name.
        name: String,
    },
    /// The command could not be encoded or decoded. The handler was not called.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// The handler was called, but its reply could not be encoded or decoded.
    #[error("the reply of leader handler {name:?} could not be encoded or decoded: {error}")]
    Reply {
        /// The handler's name.
        name: String,
        /// The codec error.
        error: CodecError,
    },
    /// The handler panicked.
    #[error("the leader's handler {name:?} failed: {reason}")]
    Failed {
        /// The handler's name.
        name: String,
        /// The panic message.
        reason: String,
    },
    /// The limit on concurrent calls has been reached. The handler was not called.
    #[error("too many calls to the leader are in flight (limit: {limit})")]
    Busy {
        /// The maximum number of concurrent calls.
        limit: usize,
    },
    /// No reply arrived in time. The handler may still be running.
    #[error("the leader did not reply in time")]
    Timeout,
    /// The call did not reach the leader, or its reply did not arrive.
    #[error("leader {leader} is unreachable: {reason}")]
    Unreachable {
        /// The leader.
        leader: Member,
        /// The cause.
        reason: String,
        /// Whether the handler may have been called.
        effect: CommitStatus,
    },
    /// A remote leader returned an error that has no variant of its own on this node.
    #[error("leader {leader} returned an error: {error}")]
    Remote {
        /// The leader.
        leader: Member,
        /// The leader's error message.
        error: String,
        /// Whether the handler may have been called.
        effect: CommitStatus,
        /// See [`LeaderError::is_transient`].
        may_pass: bool,
    },
    /// The node is shutting down.
    #[error("the node is shutting down")]
    ShuttingDown,
}

fn describe(leader: &LeaderInfo) -> String {
    let address = leader.address.as_ref().map(|address| format!(" at {address}"));
    format!("; {} is{}", leader.member, address.unwrap_or_default())
}

impl LeaderError {
    /// Creates the error for a reply of this command's handler that cannot be encoded or decoded.
    pub(super) fn reply<C: Command>(error: CodecError) -> Self {
        Self::Reply { name: C::NAME.to_owned(), error }
    }

    /// Returns whether the work may have been done, fully or in part. With [`CommitStatus::None`],
    /// it is safe to retry.
    #[must_use]
    pub fn commit_status(&self) -> CommitStatus {
        match self {
            Self::LeadershipLost | Self::Reply { .. } | Self::Failed { .. } | Self::Timeout => {
                CommitStatus::Unknown
            }
            Self::Unreachable { effect, .. } | Self::Remote { effect, .. } => *effect,
            _ => CommitStatus::None,
        }
    }

    /// Returns whether the error is transient, so that the same call may succeed later, for example
    /// on the next leader. Otherwise retrying is pointless.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::NotLeader { .. }
            | Self::LeadershipLost
            | Self::Busy { .. }
            | Self::Timeout
            | Self::Unreachable { .. }
            | Self::ShuttingDown => true,
            Self::Remote { may_pass: is_transient, .. } => *is_transient,
            _ => false,
        }
    }
}
