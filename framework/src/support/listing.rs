//! An ordered table whose entries last as long as their guards.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;

/// A table of things that currently exist. A key can occur more than once.
pub(crate) struct Listing<K, V>(Mutex<Entries<K, V>>);

struct Entries<K, V> {
    by_key: BTreeMap<(K, u64), V>,
    added: u64,
}

/// A guard that removes its entry when it is dropped.
pub(crate) struct Listed<K: Ord, V> {
    listing: Arc<Listing<K, V>>,
    key: (K, u64),
}

impl<K, V> Default for Listing<K, V> {
    fn default() -> Self {
        Self(Mutex::new(Entries { by_key: BTreeMap::new(), added: 0 }))
    }
}

impl<K: Ord, V> Listing<K, V> {
    pub(crate) fn add(self: &Arc<Self>, key: K, value: V) -> Listed<K, V>
    where
        K: Clone,
    {
        let mut entries = self.0.lock();
        entries.added += 1;
        let key = (key, entries.added);
        entries.by_key.insert(key.clone(), value);
        Listed { listing: self.clone(), key }
    }

    /// Returns the number of entries.
    pub(crate) fn count(&self) -> usize {
        self.0.lock().by_key.len()
    }

    /// Maps the entries in key order, and keeps the results that are `Some`.
    pub(crate) fn select<T>(&self, mut select: impl FnMut(&K, &V) -> Option<T>) -> Vec<T> {
        self.0.lock().by_key.iter().filter_map(|((key, _), value)| select(key, value)).collect()
    }
}

impl<K: Ord, V> Listed<K, V> {
    pub(crate) fn update(&self, change: impl FnOnce(&mut V)) {
        if let Some(value) = self.listing.0.lock().by_key.get_mut(&self.key) {
            change(value);
        }
    }
}

impl<K: Ord, V> Drop for Listed<K, V> {
    fn drop(&mut self) {
        self.listing.0.lock().by_key.remove(&self.key);
    }
}
