//! The in-memory snapshot store, for tests and for entities whose state may be lost with the
//! process.

use std::{collections::BTreeMap, future};

use duractor_journal::{EntityId, Seq};
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};

use crate::{
    error::SnapshotError,
    port::{Criteria, Keep, Retention, Saved, Snapshot, SnapshotStore, check_sizes},
};

/// An in-memory snapshot store. A clone of its `Arc` that outlives a node plays the role of the
/// node's disk.
#[derive(Debug, Default)]
pub struct MemorySnapshots {
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    entities: BTreeMap<EntityId, BTreeMap<Seq, Snapshot>>,
    closed: bool,
}

impl MemorySnapshots {
    /// Creates an empty store.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Accepts calls again after [`shutdown`](SnapshotStore::shutdown), like reopening a file.
    pub fn reopen(&self) {
        self.lock().closed = false;
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        // Poisoning can be ignored, because nothing under the lock panics partway through a change.
        self.inner.lock()
    }

    fn open(&self) -> Result<MutexGuard<'_, Inner>, SnapshotError> {
        let inner = self.lock();
        if inner.closed { Err(SnapshotError::Closed) } else { Ok(inner) }
    }

    fn save_now(
        &self,
        snapshots: Vec<Snapshot>,
        retention: Retention,
    ) -> Result<Vec<Saved>, SnapshotError> {
        check_sizes(&snapshots)?;
        let mut inner = self.open()?;
        let ids: Vec<EntityId> = snapshots.iter().map(|s| s.entity.clone()).collect();
        for snapshot in snapshots {
            let of_entity = inner.entities.entry(snapshot.entity.clone()).or_default();
            of_entity.insert(snapshot.seq, snapshot);
        }
        let trim = |id: &EntityId| {
            let of_entity = inner.entities.entry(id.clone()).or_default();
            while of_entity.len() > retention.limit() {
                of_entity.pop_first();
            }
            Saved { oldest: of_entity.keys().next().copied().unwrap_or_default() }
        };
        Ok(ids.iter().map(trim).collect())
    }
}

impl SnapshotStore for MemorySnapshots {
    fn save(
        &self,
        snapshots: Vec<Snapshot>,
        retention: Retention,
    ) -> BoxFuture<'static, Result<Vec<Saved>, SnapshotError>> {
        Box::pin(future::ready(self.save_now(snapshots, retention)))
    }

    fn load(
        &self,
        entity: &EntityId,
        criteria: Criteria,
    ) -> BoxFuture<'static, Result<Option<Snapshot>, SnapshotError>> {
        let newest = |inner: MutexGuard<'_, Inner>| {
            let snapshots = inner.entities.get(entity)?;
            snapshots.values().rfind(|s| criteria.matches(s.seq, s.timestamp)).cloned()
        };
        Box::pin(future::ready(self.open().map(newest)))
    }

    fn delete(
        &self,
        entity: &EntityId,
        criteria: Criteria,
    ) -> BoxFuture<'static, Result<u64, SnapshotError>> {
        let delete = |mut inner: MutexGuard<'_, Inner>| {
            let Some(snapshots) = inner.entities.get_mut(entity) else { return 0 };
            let before = snapshots.len();
            snapshots.retain(|seq, s| !criteria.matches(*seq, s.timestamp));
            (before - snapshots.len()) as u64
        };
        Box::pin(future::ready(self.open().map(delete)))
    }

    fn purge(&self, keep: Keep) -> BoxFuture<'static, Result<(), SnapshotError>> {
        let purge = |mut inner: MutexGuard<'_, Inner>| {
            inner.entities.retain(|entity, snapshots| {
                snapshots.retain(|seq, _| keep(entity, *seq));
                !snapshots.is_empty()
            });
        };
        Box::pin(future::ready(self.open().map(purge)))
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        self.lock().closed = true;
        Box::pin(future::ready(()))
    }
}
