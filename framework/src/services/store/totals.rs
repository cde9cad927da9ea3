//! What the stores of one node or client share.

use std::sync::atomic::AtomicU64;

use tokio::sync::Semaphore;

/// The number of chunks of large values in flight. They are replicated on the same lane as
/// heartbeats, which therefore wait for at most 2 MiB per writer.
const MAX_CHUNKS: usize = 8;

/// The limit on chunks in flight, and the sums of the counters of all caches.
pub(crate) struct Stores {
    pub(crate) chunks: Semaphore,
    pub(crate) hits: AtomicU64,
    pub(crate) misses: AtomicU64,
    pub(crate) invalidations: AtomicU64,
    pub(crate) evictions: AtomicU64,
    pub(crate) entries: AtomicU64,
    pub(crate) bytes: AtomicU64,
}

impl Default for Stores {
    fn default() -> Self {
        let [hits, misses, invalidations, evictions, entries, bytes] = Default::default();
        let chunks = Semaphore::new(MAX_CHUNKS);
        Self { chunks, hits, misses, invalidations, evictions, entries, bytes }
    }
}
