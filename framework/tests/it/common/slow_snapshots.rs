//! A snapshot store whose loads and saves can be delayed.

use super::*;

pub struct SlowSnapshots {
    pub store: Arc<MemorySnapshots>,
    /// Returns how long loading an entity's snapshot takes, unless it is immediate.
    pub load_time: fn(&EntityId) -> Option<Duration>,
    /// If set, each save waits for a notification. Every load sends one.
    pub read: Option<Arc<Notify>>,
}

impl SnapshotStore for SlowSnapshots {
    fn save(
        &self,
        snapshots: Vec<Snapshot>,
        retention: Retention,
    ) -> BoxFuture<'static, Result<Vec<Saved>, SnapshotError>> {
        let Some(read) = self.read.clone() else { return self.store.save(snapshots, retention) };
        let store = self.store.clone();
        Box::pin(async move {
            read.notified().await;
            store.save(snapshots, retention).await
        })
    }

    fn load(
        &self,
        entity: &EntityId,
        criteria: Criteria,
    ) -> BoxFuture<'static, Result<Option<Snapshot>, SnapshotError>> {
        let found = self.store.load(entity, criteria);
        self.read.iter().for_each(|read| read.notify_waiters());
        let Some(time) = (self.load_time)(entity) else { return found };
        Box::pin(async move {
            sleep(time).await;
            found.await
        })
    }

    fn delete(
        &self,
        entity: &EntityId,
        criteria: Criteria,
    ) -> BoxFuture<'static, Result<u64, SnapshotError>> {
        self.store.delete(entity, criteria)
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        self.store.shutdown()
    }
}
