//! A table with one value per shard, which can grow while it is borrowed.

use std::sync::OnceLock;

use crate::id::{MAX_SHARDS, ShardId};

/// One value for each of the first shards. Reading takes no lock.
#[derive(Debug)]
pub struct PerShard<T>(Box<[OnceLock<Box<T>>]>);

impl<T> Default for PerShard<T> {
    fn default() -> Self {
        Self((0..MAX_SHARDS).map(|_| OnceLock::new()).collect())
    }
}

impl<T> FromIterator<T> for PerShard<T> {
    fn from_iter<I: IntoIterator<Item = T>>(values: I) -> Self {
        let table = Self::default();
        for (slot, value) in table.0.iter().zip(values) {
            slot.get_or_init(|| Box::new(value));
        }
        table
    }
}

impl<T> PerShard<T> {
    /// Returns a shard's value, if it has one.
    pub fn get(&self, shard: ShardId) -> Option<&T> {
        self.0.get(usize::from(shard.0))?.get().map(|value| &**value)
    }

    /// Gives each of the first `count` shards a value, unless it has one.
    pub fn grow(&self, count: u16, new: impl Fn(ShardId) -> T) {
        for (slot, shard) in self.0.iter().zip(0..count) {
            slot.get_or_init(|| Box::new(new(ShardId(shard))));
        }
    }

    /// Returns a shard's value, after growing the table to `count()` shards if it has none.
    pub fn get_or_grow(
        &self,
        shard: ShardId,
        count: impl FnOnce() -> u16,
        new: impl Fn(ShardId) -> T,
    ) -> Option<&T> {
        self.get(shard).or_else(|| {
            self.grow(count(), new);
            self.get(shard)
        })
    }

    /// Returns the values in the order of their shards.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map_while(|slot| slot.get().map(|value| &**value))
    }
}

impl<T> std::ops::Index<ShardId> for PerShard<T> {
    type Output = T;

    fn index(&self, shard: ShardId) -> &T {
        self.get(shard).unwrap_or_else(|| panic!("{shard} does not exist"))
    }
}
