//! Journal errors, and whether a failed write may have taken effect.

use std::{fmt, io, path::PathBuf};

use crate::{
    encryption::EncryptionError,
    id::{EntityId, Seq, ShardId, Term},
    transport::Member,
};

/// Whether a failed operation may have taken effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum CommitStatus {
    /// Nothing was or will be written, so the operation can be retried.
    None,
    /// The write may or may not have happened. Read back before retrying.
    Unknown,
}

/// The location of corrupt data, precise enough to inspect the bytes manually.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Corruption {
    /// The corrupt file.
    pub file: PathBuf,
    /// The offset of the first byte of the corrupt region.
    pub offset: u64,
    /// A description of the problem.
    pub what: String,
}

impl fmt::Display for Corruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at byte {}: {}", self.file.display(), self.offset, self.what)
    }
}

/// A journal error. [`JournalError::commit_status`] returns whether the write may have taken
/// effect.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum JournalError {
    /// The batch is empty, has too many events, or has a name, tag or metadata entry that is too
    /// long.
    #[error("invalid batch for {entity}: {reason}")]
    InvalidBatch {
        /// The batch's entity.
        entity: EntityId,
        /// Why the batch is invalid.
        reason: String,
    },
    /// An event or the batch exceeds the journal's size limits.
    #[error("size of the {what} for {entity} is {bytes} bytes, but the limit is {limit}")]
    TooLarge {
        /// The batch's entity.
        entity: EntityId,
        /// `"event payload"`, `"batch"`, or `"batches"` for an atomic append.
        what: &'static str,
        /// The size in bytes.
        bytes: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The entity's highest sequence number differs from the expected one, because another writer
    /// appended to it.
    #[error("{entity} is at sequence number {actual}, but {expected} was expected")]
    WrongExpectedSeq {
        /// The batch's entity.
        entity: EntityId,
        /// The sequence number that the writer expected.
        expected: Seq,
        /// The actual sequence number, including writes that are accepted but not yet committed.
        actual: Seq,
    },
    /// The shard has a newer owner, so this writer must stop.
    #[error("{shard} is owned under {current}; the writer's {stale} is stale")]
    StaleEpoch {
        /// The shard.
        shard: ShardId,
        /// The writer's epoch.
        stale: Term,
        /// The current epoch.
        current: Term,
    },
    /// The shard does not exist.
    #[error("{shard} does not exist: there are {shards} shards")]
    UnknownShard {
        /// The requested shard.
        shard: ShardId,
        /// The number of shards.
        shards: u16,
    },
    /// The write queue is full (backpressure). The batch was not written; retry later.
    #[error("the journal is busy: {queued_bytes} bytes are waiting to be written")]
    Busy {
        /// The number of queued bytes.
        queued_bytes: usize,
    },
    /// There is no disk space for another log segment. Reads continue to work, and writes resume
    /// automatically once space is available.
    #[error("the disk is full: {message}")]
    DiskFull {
        /// The operating system's error message.
        message: String,
    },
    /// Stored data failed verification. Corrupt data is never returned or skipped.
    #[error("the journal is corrupt: {0}")]
    Corrupt(Corruption),
    /// The data directory is locked by another process, or by a node in this process that was not
    /// shut down.
    #[error(
        "{} is in use by another process, or by a node in this process that was not shut down",
        .path.display()
    )]
    Locked {
        /// The lock file.
        path: PathBuf,
    },
    /// The directory contains data that this version cannot open.
    #[error("{} cannot be opened: {reason}", .path.display())]
    Incompatible {
        /// The incompatible file.
        path: PathBuf,
        /// Why the file is incompatible.
        reason: String,
    },
    /// A read failed.
    #[error("reading {}: {message}", .path.display())]
    Read {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error message.
        message: String,
    },
    /// Opening the journal or creating a file failed.
    #[error("{doing} {}: {message}", .path.display())]
    Io {
        /// The operation that failed, such as `"creating"`.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error message.
        message: String,
    },
    /// This node is not the leader of the shard's Raft group. Nothing was written; retry on the
    /// leader.
    #[error("this node is not the leader of {shard}{}", .leader.map(|l| format!("; the leader is {l}")).unwrap_or_default())]
    NotLeader {
        /// The shard.
        shard: ShardId,
        /// The leader, if known. `None` right after a leader change or without a quorum.
        leader: Option<Member>,
    },
    /// The write was proposed, and then the leader changed or lost its quorum. The write may have
    /// been committed, or may still be. A retry with the same request id takes effect only once.
    #[error("write to {shard} may or may not have been committed: {reason}")]
    OutcomeUnknown {
        /// The shard.
        shard: ShardId,
        /// Why the outcome is unknown.
        reason: String,
    },
    /// The shard is currently unavailable, for example because no quorum of its replicas is
    /// reachable. Nothing was written.
    #[error("{shard} is not available: {reason}")]
    Unavailable {
        /// The shard.
        shard: ShardId,
        /// Why the shard is unavailable.
        reason: String,
    },
    /// A membership change or leadership transfer was rejected or could not be completed.
    #[error("membership change of {shard} failed: {reason}")]
    Membership {
        /// The shard.
        shard: ShardId,
        /// Why the change failed.
        reason: String,
    },
    /// The journal was shut down before it accepted the write.
    #[error("the journal is shut down")]
    Closed,
    /// A write or fsync failed while this write was in flight. The log has stopped permanently, and
    /// the node must stop too. Whether this write reached the disk is known only after the log is
    /// reopened.
    #[error("the log failed while this write was in flight: {cause}")]
    FailedUnderWay {
        /// The first failure.
        cause: String,
    },
    /// The log had already stopped permanently after a failed write or fsync.
    #[error("the log has stopped permanently: {cause}")]
    Failed {
        /// The first failure.
        cause: String,
    },
    /// A file is encrypted, and its key is wrong or missing. The file is not damaged.
    #[error("{} cannot be opened: {error}", .path.display())]
    Encryption {
        /// The encrypted file.
        path: PathBuf,
        /// The problem with the key.
        error: EncryptionError,
    },
    /// The events are in [object storage](crate::tier), which cannot be used now. Retry later.
    #[error("tiered history is not available: {reason}")]
    Tier {
        /// The cause.
        reason: String,
    },
}

impl JournalError {
    /// Returns whether the operation may have taken effect.
    #[must_use]
    pub fn commit_status(&self) -> CommitStatus {
        match self {
            JournalError::FailedUnderWay { .. } | JournalError::OutcomeUnknown { .. } => {
                CommitStatus::Unknown
            }
            _ => CommitStatus::None,
        }
    }

    /// Creates an error for a failed read of `path`.
    pub fn read(path: impl Into<PathBuf>, error: &io::Error) -> Self {
        Self::within(error)
            .unwrap_or_else(|| JournalError::Read { path: path.into(), message: error.to_string() })
    }

    /// Returns the error that a tiered file has passed through the disk's interface.
    fn within(error: &io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref().cloned()
    }

    /// Creates an error for a failure to create or open a file.
    pub fn io(doing: &'static str, path: impl Into<PathBuf>, error: &io::Error) -> Self {
        JournalError::Io { doing, path: path.into(), message: error.to_string() }
    }

    /// Creates an error for a failed write, distinguishing a full disk from other failures.
    pub(crate) fn write(doing: &'static str, path: impl Into<PathBuf>, error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                JournalError::DiskFull { message: error.to_string() }
            }
            _ => Self::within(error).unwrap_or_else(|| JournalError::io(doing, path, error)),
        }
    }

    /// Creates an error for corrupt data in `file`.
    pub fn corrupt(file: impl Into<PathBuf>, offset: u64, what: impl Into<String>) -> Self {
        JournalError::Corrupt(Corruption { file: file.into(), offset, what: what.into() })
    }
}
