//! Tiered history: old events move from a node's disk to object storage.
//!
//! Each node moves its own sealed files, and keeps their entity indexes. The log reads the events
//! back on demand. The `duractor-backup` crate provides the [`TierStore`].

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;

/// The time between removing the claims that nobody renews and removing their objects. A process
/// of a release without renewals claims them again meanwhile.
#[doc(hidden)]
pub const GRACE: Duration = Duration::from_secs(6);

/// The time after which a running process checks its claim, and publishes it under a new name. That
/// tells its objects from those of a process that has stopped.  Release 0.1.1 relies on this interval.
#[doc(hidden)]
pub const RENEWAL: Duration = Duration::from_secs(22);

/// The time between two removals of a process's replaced claims.
#[doc(hidden)]
pub const CLEAN_UP: Duration = Duration::from_secs(240);

/// The settings of tiered history.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TierConfig {
    /// The location of the objects. If this is empty, no events move, and those that have moved
    /// come back from the location that the log remembers. Their objects stay there.
    pub url: String,
    /// The disk space for the whole log. Defaults to 16 GiB. It is exceeded while the store is
    /// unreachable or slower than the writes.
    pub local_bytes: u64,
    /// The age of its newest event at which a sealed file moves regardless of disk space. Defaults
    /// to 0, which means never.
    pub after_ms: u64,
    /// The memory for objects that were read. Defaults to 256 MiB.
    pub cache_bytes: u64,
    /// How long the objects of a replaced file are kept for an old snapshot of the volume.
    /// Defaults to 7 days. An erasure or a new encryption key ends that early.
    pub keep_ms: u64,
    /// Whether a directory on a volume that is, or may be, a clone keeps its original's objects.
    /// Defaults to `true`. Otherwise a clone at the same path can remove its original's events.
    pub detect_clones: bool,
}

impl TierConfig {
    pub(crate) const DEFAULT: Self = Self {
        url: String::new(),
        local_bytes: 16 << 30,
        after_ms: 0,
        cache_bytes: 256 << 20,
        keep_ms: 7 * 86_400_000,
        detect_clones: true,
    };
}

impl Default for TierConfig {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// A failed request to a [`TierStore`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TierError {
    /// The request may succeed later. A failed write may still take effect.
    #[error("{0}")]
    Unavailable(String),
    /// The object fails verification.
    #[error("{0}")]
    Damaged(String),
}

/// A request that is in progress. Calling it blocks until the request has ended or timed out.
pub type Pending<T> = Box<dyn FnOnce() -> Result<T, TierError> + Send + Sync>;

/// Object storage for one log. It checksums, compresses and encrypts the objects.
///
/// Requests proceed on their own, because the log waits for them on threads that may block.
pub trait TierStore: Send + Sync + 'static {
    /// Writes an object, and succeeds only once it has read the same contents back. A secret object
    /// is encrypted under the node's current key, if it has one.
    fn put(&self, name: String, contents: Bytes, is_secret: bool) -> Pending<()>;

    /// Writes an object that is not secret, and that the log reads back later. Defaults to
    /// [`put`](Self::put).
    fn put_unverified(&self, name: String, contents: Bytes) -> Pending<()> {
        self.put(name, contents, false)
    }

    /// Reads an object, or returns `None` if it does not exist.
    fn get(&self, name: String) -> Pending<Option<Bytes>>;

    /// Returns the names below a directory. With `everywhere`, a store that spans several locations
    /// fails unless all of them answer.
    fn list(&self, dir: String, everywhere: bool) -> Pending<Vec<String>>;

    /// Removes objects from all locations.
    fn delete(&self, names: Vec<String>) -> Pending<()>;

    /// Describes a fault that requests do not show, such as a lost redundant location.
    fn problem(&self) -> Option<String> {
        None
    }

    /// Brings [`unowned`](Self::unowned) up to date. Each purge waits for this.
    fn survey(&self) -> BoxFuture<'static, Result<(), TierError>> {
        Box::pin(async { Ok(()) })
    }

    /// Returns the directories of other logs that no member and no running node owns. They may hold
    /// this log's events, so no purge succeeds while there are any. Does not block.
    fn unowned(&self) -> Vec<String> {
        Vec::new()
    }
}

/// The state of a node's tiered history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TierStatus {
    /// The configured location, or else the one from which events are coming back.
    pub url: String,
    /// The directory in that location that holds this log's objects.
    pub prefix: String,
    /// Whether a store is attached.
    pub is_attached: bool,
    /// The uncompressed size of the objects that the log uses.
    pub bytes: u64,
    /// The uncompressed size of the objects that were written since the log was opened.
    pub uploaded_bytes: u64,
    /// The same for those that were read, apart from the verification of each write.
    pub downloaded_bytes: u64,
    /// What is wrong, in plain words.
    pub problems: Vec<String>,
    /// Whether objects remain that only an operator can remove. No erasure completes until then.
    pub has_leftovers: bool,
}

/// A journal's tiered history. See [`Maintenance::tier`](crate::Maintenance::tier).
pub trait Tier: Send + Sync {
    /// Returns the current state. Does not block.
    fn status(&self) -> TierStatus;

    /// Connects the log to the store at the status's URL. Only the first call has an effect. Until
    /// then, no events move, and those that have moved cannot be read.
    fn attach(&self, store: Arc<dyn TierStore>);
}
