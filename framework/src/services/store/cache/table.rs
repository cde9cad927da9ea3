//! The entries of a cache, and the rules for filling and serving them.
//!
//! Entries are indexed by the entity's hash, because that is all that an erasure names.

use std::{
    any::Any,
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use duractor_journal::{EntityId, env::Clock};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{CacheOptions, CacheStats};
use crate::{services::store::totals::Stores, support::lease_clock};

/// A key's value with its version, or `None` if it has no value.
pub(crate) type Cached = Option<Arc<dyn Any + Send + Sync>>;

pub(crate) struct Table {
    pub(super) options: CacheOptions,
    clock: Arc<dyn Clock>,
    start: Instant,
    /// The counters of all caches of the process.
    totals: Arc<Stores>,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    entries: BTreeMap<u64, Entry>,
    /// The hash of each entry, by the number of its last use.
    by_use: BTreeMap<u64, u64>,
    /// The reads in flight by hash and number, each with the revision that its result must have.
    fills: BTreeMap<(u64, u64), u64>,
    /// The last number given to a use or a read.
    number: u64,
    /// Every change that was acknowledged before this time has been applied.
    confirmed: Duration,
    stats: CacheStats,
}

struct Entry {
    entity: EntityId,
    value: Cached,
    revision: u64,
    bytes: u64,
    /// When the read began.
    read_at: Duration,
    /// Whether the read was stale, and so may lack an acknowledged write.
    is_stale: bool,
    used: u64,
}

/// A read in flight, whose result may be cached.
pub(crate) struct Fill {
    table: Arc<Table>,
    entity: EntityId,
    number: u64,
    read_at: Duration,
    is_stale: bool,
}

/// A write in flight. Its key is invalidated when this is dropped, whatever the outcome.
pub(crate) struct Writing(Arc<Table>, u64);

impl Table {
    pub(super) fn new(
        options: &CacheOptions,
        clock: Arc<dyn Clock>,
        totals: Arc<Stores>,
    ) -> Arc<Self> {
        let options = options.clone();
        let start = Instant::now();
        let inner = Mutex::default();
        Arc::new(Self { options, clock, start, totals, inner })
    }

    /// Returns a monotonic time that also advances while the machine is suspended.
    pub(super) fn now(&self) -> Duration {
        lease_clock::now(&*self.clock) - self.start
    }

    pub(crate) fn stats(&self) -> CacheStats {
        self.inner.lock().stats
    }

    /// Returns how many more keys are worth preloading.
    pub(crate) fn free_entries(&self) -> usize {
        let CacheStats { evictions, entries, .. } = self.stats();
        if evictions > 0 { 0 } else { self.options.max_entries.saturating_sub(entries as usize) }
    }

    /// Returns a key's entry if it may be served. Otherwise the caller must read the key. The
    /// result of a stale read is served only to stale reads.
    pub(crate) fn get(self: &Arc<Self>, entity: &EntityId, is_stale: bool) -> Result<Cached, Fill> {
        let hash = entity.hash64();
        let mut guard = self.inner.lock();
        let inner = &mut *guard;
        let now = self.now();
        inner.number += 1;
        if let Some(entry) = inner.entries.get_mut(&hash)
            && entry.entity == *entity
            && (is_stale || !entry.is_stale)
            && now.saturating_sub(entry.read_at) < self.options.ttl
            && now.saturating_sub(entry.checked_at(inner.confirmed)) < self.options.max_staleness
        {
            inner.by_use.remove(&std::mem::replace(&mut entry.used, inner.number));
            inner.by_use.insert(inner.number, hash);
            inner.stats.hits += 1;
            self.totals.hits.fetch_add(1, Relaxed);
            return Ok(entry.value.clone());
        }
        inner.stats.misses += 1;
        self.totals.misses.fetch_add(1, Relaxed);
        inner.fills.insert((hash, inner.number), 0);
        Err(Fill {
            table: self.clone(),
            entity: entity.clone(),
            number: inner.number,
            read_at: now,
            is_stale,
        })
    }

    /// Discards everything about a key that is older than this revision, including reads in flight.
    pub(super) fn invalidate(&self, hash: u64, revision: u64) {
        let mut inner = self.inner.lock();
        for (_, needed) in inner.fills.range_mut((hash, 0)..=(hash, u64::MAX)) {
            *needed = revision.max(*needed);
        }
        if inner.entries.get(&hash).is_some_and(|entry| entry.revision < revision) {
            self.remove(&mut inner, hash);
            inner.stats.invalidations += 1;
            self.totals.invalidations.fetch_add(1, Relaxed);
        }
    }

    pub(crate) fn writing(self: &Arc<Self>, entity: &EntityId) -> Writing {
        Writing(self.clone(), entity.hash64())
    }

    pub(super) fn confirm(&self, at: Duration) {
        self.inner.lock().confirmed = at;
    }

    /// Discards all entries and reads in flight.
    pub(super) fn clear(&self) {
        let mut inner = self.inner.lock();
        inner.fills.clear();
        while let Some((&hash, _)) = inner.entries.first_key_value() {
            self.remove(&mut inner, hash);
        }
    }

    /// Returns the least recently used entry if it has expired.
    fn expired(&self, inner: &Inner, now: Duration) -> Option<u64> {
        let hash = inner.by_use.values().next()?;
        (now.saturating_sub(inner.entries.get(hash)?.read_at) >= self.options.ttl).then_some(*hash)
    }

    /// Frees the memory of the entries that have not been used within the TTL.
    pub(super) fn remove_expired(&self) {
        let mut inner = self.inner.lock();
        let now = self.now();
        while let Some(hash) = self.expired(&inner, now) {
            self.remove(&mut inner, hash);
        }
    }

    fn remove(&self, inner: &mut Inner, hash: u64) {
        let Some(entry) = inner.entries.remove(&hash) else { return };
        inner.by_use.remove(&entry.used);
        inner.stats.entries -= 1;
        inner.stats.bytes -= entry.bytes;
        self.totals.entries.fetch_sub(1, Relaxed);
        self.totals.bytes.fetch_sub(entry.bytes, Relaxed);
    }
}

impl Entry {
    /// Returns the time from which the entry's staleness counts. A stale read may lack a change
    /// that the stream had already delivered, so no confirmation extends it.
    fn checked_at(&self, confirmed: Duration) -> Duration {
        if self.is_stale { self.read_at } else { self.read_at.max(confirmed) }
    }
}

impl Fill {
    /// Caches the result of the read, unless the key has changed since that revision.
    pub(crate) fn complete(self, value: Cached, revision: u64, bytes: u64) {
        let table = &*self.table;
        let hash = self.entity.hash64();
        let bytes = bytes + self.entity.key().len() as u64;
        let max_entries = table.options.max_entries as u64;
        let max_bytes = table.options.max_bytes as u64;
        let mut inner = table.inner.lock();
        let is_current = inner.fills.get(&(hash, self.number)).is_some_and(|it| *it <= revision)
            && inner.entries.get(&hash).is_none_or(|entry| entry.read_at <= self.read_at);
        if !is_current || bytes > max_bytes || max_entries == 0 {
            return;
        }
        table.remove(&mut inner, hash);
        while (inner.stats.entries >= max_entries || inner.stats.bytes + bytes > max_bytes)
            && let Some((_, &oldest)) = inner.by_use.first_key_value()
        {
            table.remove(&mut inner, oldest);
            inner.stats.evictions += 1;
            table.totals.evictions.fetch_add(1, Relaxed);
        }
        let Self { read_at, is_stale, number: used, .. } = self;
        let entity = self.entity.clone();
        inner
            .entries
            .insert(hash, Entry { entity, value, revision, bytes, read_at, is_stale, used });
        inner.by_use.insert(used, hash);
        inner.stats.entries += 1;
        inner.stats.bytes += bytes;
        table.totals.entries.fetch_add(1, Relaxed);
        table.totals.bytes.fetch_add(bytes, Relaxed);
    }
}

impl Drop for Fill {
    fn drop(&mut self) {
        self.table.inner.lock().fills.remove(&(self.entity.hash64(), self.number));
    }
}

impl Drop for Writing {
    fn drop(&mut self) {
        self.0.invalidate(self.1, u64::MAX);
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use duractor_journal::Env;
    use tokio::time::advance;

    use super::*;

    fn table(options: CacheOptions) -> Arc<Table> {
        Table::new(&options, Env::production().clock, Arc::default())
    }

    fn id(key: &str) -> EntityId {
        EntityId::new("k", key).unwrap()
    }

    fn fill(table: &Arc<Table>, key: &str, revision: u64, bytes: u64) {
        table.get(&id(key), false).err().unwrap().complete(None, revision, bytes);
    }

    #[tokio::test(start_paused = true)]
    async fn read_that_a_change_has_overtaken_is_not_cached() {
        let (table, key) = (table(CacheOptions::default()), id("a"));
        let slow = table.get(&key, false).err().unwrap();
        table.invalidate(key.hash64(), 5);
        slow.complete(None, 4, 0);
        let during_write = table.get(&key, false).err().unwrap();
        drop(table.writing(&key));
        during_write.complete(None, 5, 0);

        fill(&table, "a", 6, 0);
        table.invalidate(key.hash64(), 6);
        assert!(table.get(&key, false).is_ok(), "the entry already has that change");
        table.invalidate(key.hash64(), 7);
        assert!(table.get(&key, false).is_err());
        assert!(table.inner.lock().fills.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn entry_is_served_only_while_confirmed_and_within_its_ttl() {
        let second = Duration::from_secs(1);
        let table = table(CacheOptions::default().max_staleness(2 * second).ttl(5 * second));
        fill(&table, "a", 1, 0);
        advance(2 * second).await;
        assert!(table.get(&id("a"), false).is_err(), "the stream has stalled");
        for is_served in [true, true, false] {
            table.confirm(table.now());
            advance(second).await;
            assert_eq!(table.get(&id("a"), false).is_ok(), is_served);
        }
        table.remove_expired();
        assert_eq!(table.stats().entries, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn least_recently_used_entries_make_space() {
        let table = table(CacheOptions::default().max_entries(2).max_bytes(100));
        let has = |key| table.get(&id(key), false).is_ok();
        fill(&table, "a", 1, 9);
        fill(&table, "b", 1, 9);
        assert!(has("a"));
        fill(&table, "c", 1, 9);
        fill(&table, "too large", 1, 100);
        assert_eq!(["a", "b", "c", "too large"].map(has), [true, false, true, false]);
        fill(&table, "d", 1, 94);
        let CacheStats { entries, bytes, evictions, .. } = table.stats();
        assert_eq!((entries, bytes, evictions), (1, 95, 3));
    }
}
