//! A log's connection to its store, and the cache of the objects that it has read.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{
    error::JournalError,
    tier::{TierError, TierStore},
};

/// The file's salt, the stream and the number of an object.
pub(crate) type Key = (u64, u64, u64);

pub(crate) fn unavailable(reason: impl ToString) -> JournalError {
    JournalError::Tier { reason: reason.to_string() }
}

pub(crate) struct Link {
    pub prefix: String,
    pub store: OnceLock<Arc<dyn TierStore>>,
    /// The last read's failure. Until a probe clears it, no other request waits for the store.
    failure: Mutex<Option<JournalError>>,
    /// The same for writes. Reads continue, for example from the one of two mirrors that is left.
    write_failure: Mutex<Option<JournalError>>,
    /// The object that was last found to be missing or damaged, and why, until it is read again.
    lost: Mutex<Option<(Key, String)>>,
    pub cache_bytes: u64,
    cache: Mutex<Cache>,
    pub uploaded: AtomicU64,
    pub downloaded: AtomicU64,
}

/// The objects that were used last.
#[derive(Default)]
struct Cache {
    objects: BTreeMap<Key, (u64, Bytes)>,
    by_use: BTreeMap<u64, Key>,
    uses: u64,
    bytes: u64,
}

impl Link {
    pub(super) fn new(log_id: u64, cache_bytes: u64) -> Self {
        Self {
            prefix: log_id.to_string(),
            store: OnceLock::new(),
            failure: Mutex::default(),
            write_failure: Mutex::default(),
            lost: Mutex::default(),
            cache_bytes,
            cache: Mutex::default(),
            uploaded: AtomicU64::new(0),
            downloaded: AtomicU64::new(0),
        }
    }

    pub(super) fn dir(&self, name: &str) -> String {
        format!("{}/{name}", self.prefix)
    }

    pub(super) fn name(&self, (salt, stream, number): Key) -> String {
        format!("{}/files/{salt:016x}/data-{stream}-{number}", self.prefix)
    }

    /// Returns the size of a small file, which a reader in commit order can keep in the cache whole.
    pub(crate) fn small_file_bytes(&self) -> u64 {
        self.cache_bytes / 4
    }

    /// Returns the size of a new file's objects. Large ones save requests, but a reader of a large
    /// file needs many objects in the cache at once.
    pub(crate) fn object_bytes(&self, file_bytes: u64) -> u64 {
        let size = (self.cache_bytes / 512).clamp(256, 512 << 10);
        if file_bytes <= self.small_file_bytes() { 2 * size } else { size }
    }

    pub(super) fn attached(&self) -> Result<&dyn TierStore, JournalError> {
        let missing = "no store is attached; set tier.url, and start the node with \
                       `start_with_admin` or use the duractor-backup crate";
        self.store.get().map(|store| &**store).ok_or_else(|| unavailable(missing))
    }

    /// Returns the store, unless reads are known to fail.
    pub(crate) fn readable(&self) -> Result<&dyn TierStore, JournalError> {
        let store = self.attached()?;
        self.failure.lock().clone().map_or(Ok(store), Err)
    }

    /// Returns the store, unless reads or writes are known to fail.
    pub(crate) fn usable(&self) -> Result<&dyn TierStore, JournalError> {
        let store = self.readable()?;
        self.write_failure.lock().clone().map_or(Ok(store), Err)
    }

    /// Returns whether any request has failed since the last successful probe.
    pub(super) fn has_failed(&self) -> bool {
        self.failure.lock().is_some() || self.write_failure.lock().is_some()
    }

    pub(super) fn fail(&self, reason: impl ToString) -> JournalError {
        let error = unavailable(reason);
        if self.failure.lock().replace(error.clone()).is_none() {
            tracing::warn!(%error, "tiered events cannot be read until the store works again");
        }
        error
    }

    pub(super) fn fail_writes(&self, reason: impl ToString) -> JournalError {
        let error = unavailable(reason);
        if self.write_failure.lock().replace(error.clone()).is_none() {
            tracing::warn!(%error, "events stay on this node's disk until the store works again");
        }
        error
    }

    pub(super) fn recover_reads(&self) {
        if self.failure.lock().take().is_some() {
            tracing::info!("the store of tiered history can be read again");
        }
    }

    pub(super) fn recover_writes(&self) {
        if self.write_failure.lock().take().is_some() {
            tracing::info!("the store of tiered history can be written again");
        }
    }

    pub(super) fn cached(&self, key: Key) -> Option<Bytes> {
        let Cache { objects, by_use, uses, .. } = &mut *self.cache.lock();
        let (used, object) = objects.get_mut(&key)?;
        *uses += 1;
        by_use.remove(&std::mem::replace(used, *uses));
        by_use.insert(*uses, key);
        Some(object.clone())
    }

    pub(super) fn remember(&self, key: Key, object: Bytes) {
        let Cache { objects, by_use, uses, bytes } = &mut *self.cache.lock();
        if objects.contains_key(&key) {
            return;
        }
        *uses += 1;
        *bytes += object.len() as u64;
        objects.insert(key, (*uses, object));
        by_use.insert(*uses, key);
        while *bytes > self.cache_bytes
            && let Some((_, oldest)) = by_use.pop_first()
        {
            *bytes -= objects.remove(&oldest).map_or(0, |(_, it)| it.len() as u64);
        }
    }

    /// Downloads an object. The inner error says why it is lost.
    pub(super) fn download(&self, key: Key) -> Result<Result<Bytes, String>, JournalError> {
        let store = self.readable()?;
        let reason = match store.get(self.name(key))() {
            Ok(Some(object)) => {
                self.downloaded.fetch_add(object.len() as u64, Relaxed);
                self.lost.lock().take_if(|it| it.0 == key);
                return Ok(Ok(object));
            }
            Ok(None) => {
                self.check_place(store)?;
                format!("the object {} is missing", self.name(key))
            }
            Err(TierError::Damaged(reason)) => reason,
            Err(error) => return Err(self.fail(error)),
        };
        *self.lost.lock() = Some((key, reason.clone()));
        Ok(Err(reason))
    }

    /// Returns the salt of a file with a lost object, and the reason.
    pub(super) fn lost(&self) -> Option<(u64, String)> {
        self.lost.lock().clone().map(|((salt, ..), reason)| (salt, reason))
    }

    /// Fails if the store has nothing of this log. That suggests a wrong URL or a share that is not
    /// mounted, which must not be repaired like a loss.
    pub(super) fn check_place(&self, store: &dyn TierStore) -> Result<(), JournalError> {
        for dir in ["claims", "files"] {
            if !store.list(self.dir(dir), false)().map_err(|error| self.fail(error))?.is_empty() {
                return Ok(());
            }
        }
        Err(self.fail(format_args!(
            "the location has no directory {}, to which this node has moved events; check \
             tier.url, or replace the node if the objects are lost",
            self.prefix
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_evicts_least_recently_used() {
        let link = Link::new(1, 30);
        for number in 0..4 {
            link.remember((0, 0, number), Bytes::from_static(&[0; 10]));
            link.cached((0, 0, 0));
        }
        assert_eq!(
            [0, 1, 2, 3].map(|n| link.cached((0, 0, n)).is_some()),
            [true, false, true, true]
        );
    }
}
