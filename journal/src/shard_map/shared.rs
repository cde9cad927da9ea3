//! A shard map that its users share, and that grows with each split.

use std::sync::{
    Arc,
    atomic::{AtomicU16, Ordering},
};

use parking_lot::RwLock;
use tokio::sync::Notify;

use super::ShardMap;
use crate::{
    id::{EntityId, ShardId},
    wait::until,
};

/// The current [`ShardMap`] of a journal. Clones see later splits.
#[derive(Debug, Clone)]
pub struct SharedShardMap(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    initial: u16,
    /// Lets lookups do without the lock until the first split.
    count: AtomicU16,
    map: RwLock<ShardMap>,
    changed: Notify,
}

impl SharedShardMap {
    /// Shares a map.
    #[must_use]
    pub fn new(map: impl Into<ShardMap>) -> Self {
        let map = map.into();
        let initial = map.initial();
        let count = AtomicU16::new(map.count());
        Self(Arc::new(Inner { initial, count, map: RwLock::new(map), changed: Notify::new() }))
    }

    /// Returns the map as it is now.
    #[must_use]
    pub fn get(&self) -> ShardMap {
        if self.count() == self.0.initial {
            return ShardMap::new(self.0.initial);
        }
        self.0.map.read().clone()
    }

    /// Returns the number of shards before any split.
    #[must_use]
    pub fn initial(&self) -> u16 {
        self.0.initial
    }

    /// Returns the current number of shards.
    #[must_use]
    pub fn count(&self) -> u16 {
        self.0.count.load(Ordering::SeqCst)
    }

    /// Returns an entity's current shard.
    #[must_use]
    pub fn of(&self, entity: &EntityId) -> ShardId {
        self.get().of(entity)
    }

    /// Replaces the map if `map` has more splits. Only the map's owner may call this: the journal
    /// that returned it, or whoever created it.
    pub fn update(&self, map: &ShardMap) {
        let mut current = self.0.map.write();
        if map.initial() == self.0.initial && map.count() > current.count() {
            *current = map.clone();
            self.0.count.store(map.count(), Ordering::SeqCst);
            drop(current);
            self.0.changed.notify_waiters();
        }
    }

    /// Waits until there are more than `count` shards, and returns the map.
    pub async fn grown(&self, count: u16) -> ShardMap {
        until(&self.0.changed, || (self.count() > count).then(|| self.get())).await
    }

    /// Returns whether a shard was split after the map was `known`.
    #[must_use]
    pub fn was_split(&self, shard: ShardId, known: &ShardMap) -> bool {
        self.count() > known.count() && self.get().depth(shard) > known.depth(shard)
    }

    /// Waits until [`was_split`](Self::was_split) is true.
    pub async fn until_split(&self, shard: ShardId, known: &ShardMap) {
        until(&self.0.changed, || self.was_split(shard, known).then_some(())).await;
    }

    /// Runs work that relies on a shard's entities being those of the `known` map. Returns `None`
    /// if the shard is split before the work has finished.
    pub async fn unless_split<T>(
        &self,
        shard: ShardId,
        known: &ShardMap,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        tokio::select! {
            biased;
            () = self.until_split(shard, known) => None,
            output = work => (!self.was_split(shard, known)).then_some(output),
        }
    }
}

impl From<&SharedShardMap> for ShardMap {
    fn from(shared: &SharedShardMap) -> Self {
        shared.get()
    }
}
