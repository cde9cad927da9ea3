//! A store's read cache.

mod follow;
pub(super) mod table;

use std::{sync::Arc, time::Duration};

use duractor_journal::follow::Filter;

use self::table::Table;
use super::backend::Backend;
use crate::{
    services::query::error::QueryError,
    support::task::{AbortOnDrop, spawn},
};

/// The settings of a [cache](super::Store::cached).
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct CacheOptions {
    max_entries: usize,
    max_bytes: usize,
    ttl: Duration,
    max_staleness: Duration,
    pub(super) preload: Vec<String>,
}

impl Default for CacheOptions {
    fn default() -> Self {
        Self {
            max_entries: 10_000,
            max_bytes: 64 << 20,
            ttl: Duration::from_secs(300),
            max_staleness: Duration::from_secs(3),
            preload: Vec::new(),
        }
    }
}

impl CacheOptions {
    /// Sets the maximum number of cached keys, including those without a value. The least recently
    /// used is evicted first. Defaults to 10,000.
    pub fn max_entries(self, max_entries: usize) -> Self {
        Self { max_entries, ..self }
    }

    /// Sets the maximum encoded size of the cached keys and values. A larger value is not cached.
    /// Defaults to 64 MiB.
    pub fn max_bytes(self, max_bytes: usize) -> Self {
        Self { max_bytes, ..self }
    }

    /// Sets how long after it was read a value can be served. Defaults to 5 minutes.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// Sets how far the change stream may be behind before cached values are read again. Defaults
    /// to 3 seconds. The cache checks this three times in that period, with a request to each shard.
    pub fn max_staleness(self, max_staleness: Duration) -> Self {
        Self { max_staleness, ..self }
    }

    /// Loads the keys with this prefix at the start, until the cache is full. An empty prefix
    /// selects all keys. Can be called several times.
    pub fn preload(mut self, prefix: impl Into<String>) -> Self {
        self.preload.push(prefix.into());
        self
    }
}

/// The counters of a [cache](super::Store::cached).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CacheStats {
    /// The number of reads that the cache served.
    pub hits: u64,
    /// The number of reads that went to the key's owner.
    pub misses: u64,
    /// The number of entries that were removed because their key changed.
    pub invalidations: u64,
    /// The number of entries that were removed to make space.
    pub evictions: u64,
    /// The number of cached keys.
    pub entries: u64,
    /// The encoded size of the cached keys and values.
    pub bytes: u64,
}

/// A cache, with the task that invalidates it.
pub(super) struct Cache {
    pub(super) table: Arc<Table>,
    _task: AbortOnDrop,
}

impl Cache {
    /// Starts a cache that is invalidated by the records that `changes` matches.
    pub(super) async fn start(
        backend: &dyn Backend,
        changes: Filter,
        options: &CacheOptions,
    ) -> Result<Self, QueryError> {
        let table = Table::new(options, backend.env().clock.clone(), backend.shared().clone());
        let follower = follow::start(backend.source(), changes, table.clone()).await?;
        Ok(Self { table, _task: AbortOnDrop::new(&spawn(follower)) })
    }
}
