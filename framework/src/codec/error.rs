//! The error for a value that cannot be encoded or decoded.

use duractor_journal::CommitStatus;

/// An error encoding or decoding an event, a command or a reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The type has no event or command with this name. It was renamed, removed without being
    /// retired, or written by a newer release.
    #[error(
        "unknown name {name:?}: it was renamed (add `name = {name:?}` to it), removed without \
         being retired, or written by a newer release"
    )]
    UnknownName {
        /// The requested name.
        name: String,
    },
    /// The name is known, but this version is not.
    #[error("no decoder for version {version} of {name:?}; the newest known version is {newest}")]
    UnknownVersion {
        /// The event or command name.
        name: String,
        /// The requested version.
        version: u16,
        /// The newest known version.
        newest: u16,
    },
    /// The bytes do not match this name and version. Either the type was changed without a new
    /// version, or the bytes are corrupted.
    #[error(
        "cannot decode the payload of {name:?} version {version}: {reason} (was a field or its \
         type changed without a new `version`?)"
    )]
    Malformed {
        /// The event or command name.
        name: String,
        /// The version of the payload.
        version: u16,
        /// The field that failed, and the cause.
        reason: String,
    },
    /// The value cannot be encoded, for example because a field's `Serialize` implementation fails.
    #[error("cannot encode {name:?}: {reason}")]
    Encode {
        /// The event or command name.
        name: String,
        /// The field that failed, and the cause.
        reason: String,
    },
    /// A stored reply belongs to another command, or to a version of this command with a different
    /// reply type. This happens if a request id is reused for a different command.
    #[error("the stored reply belongs to {found}, but the command is {expected}")]
    OtherReply {
        /// The name and version of the command that needs the reply.
        expected: String,
        /// The name and version of the command that produced the stored reply.
        found: String,
    },
}

impl CodecError {
    /// Returns whether the stored reply belongs to the same command, which means that the reply
    /// type changed.
    pub(crate) fn is_same_command(&self) -> bool {
        let CodecError::OtherReply { expected, found } = self else { return true };
        let name = |schema: &str| schema.rsplit_once(" version ").map(|(name, _)| name.to_owned());
        name(expected).is_some() && name(expected) == name(found)
    }

    /// Returns the commit status, which is always `None`: encoding precedes every write, and
    /// decoding changes nothing.
    #[must_use]
    pub fn commit_status(&self) -> CommitStatus {
        CommitStatus::None
    }
}
