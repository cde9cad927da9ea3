//! The errors of backups and restores.

use std::{fmt, time::SystemTime};

use duractor::restore::RestoreError;
use duractor_journal::{JournalError, Timestamp, encryption::EncryptionError};
use duractor_snapshot::SnapshotError;

/// An error from a backup, a verification or a restore.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The location's URL cannot be used.
    #[error("invalid backup location: {reason}")]
    InvalidUrl {
        /// What is wrong with the URL.
        reason: String,
    },
    /// A request to the store failed.
    #[error("the backup store failed on {object}: {reason}")]
    Store {
        /// The object or directory of the request.
        object: String,
        /// The store's error.
        reason: String,
    },
    /// An object that the backup needs does not exist.
    #[error("backup object {object} is missing")]
    Missing {
        /// The object's name.
        object: String,
    },
    /// An object does not have the contents that were written.
    #[error("backup object {object} is damaged: {reason}")]
    Damaged {
        /// The object's name.
        object: String,
        /// The check that failed.
        reason: String,
    },
    /// A later release wrote an object.
    #[error("backup object {object} has format {version}, which needs a later release")]
    NewerFormat {
        /// The object's name.
        object: String,
        /// The object's format version.
        version: u8,
    },
    /// An object is encrypted, but no key was given.
    #[error("backup object {object} is encrypted, but no encryption key was given")]
    KeyNeeded {
        /// The object's name.
        object: String,
    },
    /// An object cannot be encrypted or decrypted with the given keys.
    #[error("backup object {object}: {source}")]
    Encryption {
        /// The object's name.
        object: String,
        /// The cause.
        source: EncryptionError,
    },
    /// The location has no complete backup.
    #[error("{location} has no complete backup")]
    Empty {
        /// The location.
        location: String,
    },
    /// No full backup has the requested name.
    #[error("there is no full backup named {name:?}; the location has {}", .known.join(", "))]
    NoSuchBackup {
        /// The requested name.
        name: String,
        /// The names of the full backups.
        known: Vec<String>,
    },
    /// The requested time is outside the restorable ranges.
    #[error("cannot restore to {}; the nearest restorable range is {} to {}",
        show(*.time), show(*.from), show(*.to))]
    NotRestorable {
        /// The requested time.
        time: Timestamp,
        /// The start of the nearest range.
        from: Timestamp,
        /// The end of that range.
        to: Timestamp,
    },
    /// Another cluster writes to the location.
    #[error("another cluster's backups are in this location: {reason}")]
    InUse {
        /// How the clusters differ, and the remedy.
        reason: String,
    },
    /// A restored cluster does not write to the location until its predecessor has been silent.
    #[error("waiting a few seconds to see whether the location's previous cluster still runs")]
    Waiting,
    /// The cluster cannot do this at the moment.
    #[error("{reason}")]
    Unavailable {
        /// The cause.
        reason: String,
    },
    /// A deep verification found that the restored data is not what the backup should produce.
    #[error("the restored data is wrong: {reason}")]
    Mismatch {
        /// The difference.
        reason: String,
    },
    /// The data directory cannot be restored into.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The journal returned an error.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// The snapshot store returned an error.
    #[error(transparent)]
    Snapshots(#[from] SnapshotError),
    /// A directory has neither backups nor the mark of a new location.
    #[error(
        "{location} is missing or unmarked, so it may not be mounted; mount it, or run \
         `duractor backup init {location}` to begin new backups there"
    )]
    Unmarked {
        /// The location.
        location: String,
    },
    /// Some backups still restore an erased entity.
    #[error("the erasure has not reached {location}: {reason}")]
    NotErased {
        /// The location.
        location: String,
        /// Which backups have the entity, and the remedy.
        reason: String,
    },
}

pub(crate) type Result<T, E = BackupError> = std::result::Result<T, E>;

/// Delegates to `Display`, so that a `main` that returns this error prints a readable message.
impl fmt::Debug for BackupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl BackupError {
    pub(crate) fn damaged(object: &str, reason: impl ToString) -> Self {
        Self::Damaged { object: object.to_owned(), reason: reason.to_string() }
    }

    pub(crate) fn unavailable(reason: impl ToString) -> Self {
        Self::Unavailable { reason: reason.to_string() }
    }

    /// Returns whether an object is missing or damaged, which no retry changes.
    pub(crate) fn is_loss(&self) -> bool {
        matches!(self, Self::Missing { .. } | Self::Damaged { .. })
    }

    /// Returns whether an object is lost, or needs a key that is missing.
    pub(crate) fn is_unreadable(&self) -> bool {
        self.is_loss() || matches!(self, Self::KeyNeeded { .. } | Self::Encryption { .. })
    }
}

/// Formats a time as in RFC 3339.
pub(crate) fn show(time: Timestamp) -> String {
    const END_OF_YEAR_9999: Timestamp = Timestamp(253_402_300_799_999);
    humantime::format_rfc3339_millis(SystemTime::from(time.min(END_OF_YEAR_9999))).to_string()
}
