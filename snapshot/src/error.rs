//! Snapshot store errors, and whether the save may have taken effect.

use std::{io, path::PathBuf};

use duractor_journal::{CommitStatus, EntityId, encryption::EncryptionError};

/// Error returned by a snapshot store.
///
/// A snapshot that fails verification is not an error; it counts as absent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// The state is larger than [`MAX_STATE_BYTES`](crate::MAX_STATE_BYTES).
    #[error("the state of {entity} is {bytes} bytes, but the snapshot limit is {limit}")]
    TooLarge {
        /// The entity whose state is too large.
        entity: EntityId,
        /// The state's size in bytes.
        bytes: usize,
        /// The maximum size in bytes.
        limit: usize,
    },
    /// The save queue is full. Nothing of this save was written; retry later.
    #[error("the snapshot store is busy: {queued_bytes} bytes are waiting to be saved")]
    Busy {
        /// Number of bytes queued.
        queued_bytes: usize,
    },
    /// The disk is full. Loads continue to work, and saves work again once disk space is freed.
    ///
    /// This call's change is not durable. It is kept in memory, and a later save may still write
    /// it.
    #[error("the disk is full: {message}")]
    DiskFull {
        /// The operating system's error message.
        message: String,
    },
    /// The store is open in another process, or in a node of this process that was not shut down.
    #[error(
        "{} is in use by another process, or by a node of this one that was not shut down",
        .path.display()
    )]
    Locked {
        /// The lock file.
        path: PathBuf,
    },
    /// The file was created by a version whose format this one cannot read.
    #[error("{} cannot be opened: {reason}", .path.display())]
    Incompatible {
        /// The file.
        path: PathBuf,
        /// Description of the incompatibility.
        reason: String,
    },
    /// The file is damaged, and the store is configured to fail rather than set it aside.
    #[error("{} is damaged: {reason}", .path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Description of the damage.
        reason: String,
    },
    /// A file could not be created, opened or read.
    #[error("{doing} {}: {message}", .path.display())]
    Io {
        /// The operation that failed, such as `"creating"`.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error message.
        message: String,
    },
    /// The store was shut down before it accepted the call.
    #[error("the snapshot store is shut down")]
    Closed,
    /// A write or fsync failed while this save was in flight, so the save may or may not be on
    /// disk.
    ///
    /// The store accepts no more saves until it is reopened. Loads continue to work.
    #[error("the snapshot store failed while this save was in flight: {cause}")]
    FailedUnderWay {
        /// The failure.
        cause: String,
    },
    /// The store had already stopped accepting saves after a failed write or fsync.
    #[error("the snapshot store no longer accepts saves after an earlier failure: {cause}")]
    Failed {
        /// The first failure.
        cause: String,
    },
    /// The file is encrypted, and cannot be opened with the given keys. It is left unchanged.
    #[error("{} cannot be opened: {error}", .path.display())]
    Encryption {
        /// The encrypted file.
        path: PathBuf,
        /// The problem with the key.
        error: EncryptionError,
    },
    /// A standalone node's file is missing or is an old copy, and some states were only there.
    #[error(
        "{} is missing or is an old copy, but its snapshots replace the deleted events of {entity} \
         and possibly of other entities. Put the current file back, or restore a backup. To start \
         without those states, create the file `accept-lost-snapshots` next to it",
        .path.display()
    )]
    Outdated {
        /// The file.
        path: PathBuf,
        /// One of the entities that cannot be recovered.
        entity: EntityId,
    },
    /// A standalone node's file was written together with another log.
    #[error(
        "{} belongs to another log than the one that this node has opened. Put this node's own \
         file or log back, or move the file away", .path.display()
    )]
    Foreign {
        /// The file.
        path: PathBuf,
    },
}

impl SnapshotError {
    /// Returns whether the save or delete may have taken effect.
    #[must_use]
    pub fn commit_status(&self) -> CommitStatus {
        match self {
            SnapshotError::FailedUnderWay { .. } | SnapshotError::DiskFull { .. } => {
                CommitStatus::Unknown
            }
            _ => CommitStatus::None,
        }
    }

    /// Creates an error from a failed I/O operation.
    pub fn io(doing: &'static str, path: impl Into<PathBuf>, error: &io::Error) -> Self {
        SnapshotError::Io { doing, path: path.into(), message: error.to_string() }
    }
}
