//! The interface to object storage, and its implementations.

mod directory;
mod memory;
mod objects;
mod redundant;
mod url;

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use futures_util::{
    TryStreamExt,
    future::{BoxFuture, ready},
    stream::BoxStream,
};

pub use self::{memory::MemoryStore, redundant::Redundancy};
pub(crate) use self::{
    objects::is_permanent,
    redundant::{Redundant, Stalled},
    url::{Integrity, open, open_list, overlap},
};

/// The rate below which a transfer whose progress is unknown counts as stalled.
const MIN_BYTES_PER_S: u64 = 16 << 10;

/// Returns how much a request's time limit grows with the size of its object.
pub(crate) fn transfer_time(bytes: u64) -> Duration {
    Duration::from_secs(bytes / MIN_BYTES_PER_S)
}

/// A failed request to a [`Store`]. A failed write may still take effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct StoreError(pub String);

/// The future of a request to a [`Store`].
pub type StoreFuture<'a, T> = BoxFuture<'a, Result<T, StoreError>>;

/// Storage for named objects. Names are relative paths such as `data/17`.
///
/// A write must be atomic, and durable and visible to all clients when it returns.
pub trait Store: Send + Sync + 'static {
    /// Returns an object's contents, or `None` if it does not exist.
    fn get<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<Bytes>>;

    /// Returns an object's size in bytes, or `None` if it does not exist.
    fn size<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<u64>>;

    /// Creates or replaces an object.
    fn put<'a>(&'a self, name: &'a str, contents: Bytes) -> StoreFuture<'a, ()>;

    /// Creates an object. Returns `false`, and changes nothing, if it exists.
    fn create<'a>(&'a self, name: &'a str, contents: Bytes) -> StoreFuture<'a, bool>;

    /// Removes objects. Those that do not exist are ignored.
    fn delete(&self, names: Vec<String>) -> StoreFuture<'_, ()>;

    /// Returns the names below a directory that sort after `after`, in any order. An empty `dir`
    /// means the whole store.
    fn list(&self, dir: &str, after: &str) -> BoxStream<'static, Result<String, StoreError>>;

    /// Returns the top-level directories, which may include empty ones. Defaults to listing the
    /// whole store.
    fn dirs(&self) -> StoreFuture<'_, BTreeSet<String>> {
        let dir = |name: String| ready(Ok(name.split_once('/').map(|(dir, _)| dir.to_owned())));
        Box::pin(self.list("", "").try_filter_map(dir).try_collect())
    }

    /// Returns whether the store looks empty when it is absent, like a share that is not mounted. An
    /// empty one then [needs a mark](crate::Location::init) for a restore at startup, and if the
    /// cluster has used it before. Defaults to `false`.
    fn may_be_unmounted(&self) -> bool {
        false
    }

    /// Returns whether the latest write showed that the store retains deleted objects, like a
    /// bucket with versioning. Defaults to `false`.
    fn retains_versions(&self) -> bool {
        false
    }
}
