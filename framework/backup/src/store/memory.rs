//! A store in memory.

// The lock is the standard library's, because `objects` returns its guard.
use std::{
    collections::{BTreeMap, btree_map::Entry},
    future::ready,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream, stream::BoxStream};

use super::{Store, StoreError, StoreFuture};

/// A [`Store`] in memory, for tests. Clones share their objects.
#[derive(Debug, Clone, Default)]
pub struct MemoryStore(Arc<Mutex<BTreeMap<String, Bytes>>>);

impl MemoryStore {
    /// Locks the objects, to inspect or change them directly.
    pub fn objects(&self) -> MutexGuard<'_, BTreeMap<String, Bytes>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Store for MemoryStore {
    fn get<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<Bytes>> {
        ready(Ok(self.objects().get(name).cloned())).boxed()
    }

    fn size<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<u64>> {
        ready(Ok(self.objects().get(name).map(|contents| contents.len() as u64))).boxed()
    }

    fn put<'a>(&'a self, name: &'a str, contents: Bytes) -> StoreFuture<'a, ()> {
        self.objects().insert(name.to_owned(), contents);
        ready(Ok(())).boxed()
    }

    fn create<'a>(&'a self, name: &'a str, contents: Bytes) -> StoreFuture<'a, bool> {
        let mut objects = self.objects();
        let entry = objects.entry(name.to_owned());
        let is_new = matches!(entry, Entry::Vacant(_));
        entry.or_insert(contents);
        ready(Ok(is_new)).boxed()
    }

    fn delete(&self, names: Vec<String>) -> StoreFuture<'_, ()> {
        names.iter().for_each(|name| drop(self.objects().remove(name)));
        ready(Ok(())).boxed()
    }

    fn list(&self, dir: &str, after: &str) -> BoxStream<'static, Result<String, StoreError>> {
        let prefix = if dir.is_empty() { String::new() } else { format!("{dir}/") };
        let objects = self.objects();
        let names = objects.range(prefix.as_str().max(after).to_owned()..).map(|(name, _)| name);
        let names = names.take_while(|name| name.starts_with(&prefix));
        let names: Vec<_> = names.filter(|name| *name != after).cloned().map(Ok).collect();
        stream::iter(names).boxed()
    }
}
