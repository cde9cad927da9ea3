//! A cache of the most recently used entity heads, as of the applied entries.

use std::collections::{HashMap, hash_map::Entry};

use foldhash::fast::RandomState;

use crate::{
    id::{EntityId, Seq},
    log::format::codec::Name,
};

/// The cached head of an entity.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct CachedHead {
    /// The sequence number of the newest event, even if it is deleted. Zero if the entity never had
    /// an event.
    pub last_seq: Seq,
    /// The deletion point, or `None` if it has not been needed yet, because finding it may require
    /// a much older file.
    pub deleted_to: Option<Seq>,
}

/// The cached heads of one shard's entities, keyed by hash. Of two entities with the same hash,
/// only one is cached.
#[derive(Debug, Default)]
pub(crate) struct HeadCache {
    /// Two generations approximate an LRU cache. Used entries move to the young generation. When
    /// that is full, it becomes the old one, and the previous old one is dropped.
    young: HashMap<u64, (EntityId, CachedHead), RandomState>,
    old: HashMap<u64, (EntityId, CachedHead), RandomState>,
    /// Number of entities per generation.
    capacity: usize,
}

impl HeadCache {
    pub(crate) fn new(capacity: usize) -> Self {
        Self { capacity: capacity.max(1), ..Self::default() }
    }

    /// Returns the entity and a mutable reference to its head, if it is cached.
    pub(crate) fn get(&mut self, name: Name<'_>) -> Option<(&EntityId, &mut CachedHead)> {
        if self.young.len() > self.capacity {
            self.old = std::mem::take(&mut self.young);
        }
        let hash = name.hash64()?;
        let known = match self.young.entry(hash) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => place.insert(self.old.remove(&hash)?),
        };
        name.is_of(&known.0).then_some((&known.0, &mut known.1))
    }

    /// Inserts a head into the cache.
    pub(crate) fn put(&mut self, entity: EntityId, head: CachedHead) {
        if self.young.len() >= self.capacity {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(entity.hash64(), (entity, head));
    }

    /// Returns an estimate of the cache's memory.
    pub(crate) fn bytes(&self) -> usize {
        const SLOT: usize = size_of::<(u64, EntityId, CachedHead)>() * 8 / 7 + 1;
        const ID: usize = 48;
        [&self.young, &self.old].iter().map(|it| it.capacity() * SLOT + it.len() * ID).sum()
    }

    /// Empties the cache.
    pub(crate) fn clear(&mut self) {
        self.young.clear();
        self.old.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recently_used_heads_stay_cached() {
        let mut heads = HeadCache::new(2);
        let id = |n: u64| EntityId::new("order", &n.to_string()).expect("valid");
        let head = |n: u64| CachedHead { last_seq: Seq(n), deleted_to: None };
        heads.put(id(0), head(7));
        for n in 1..50 {
            heads.put(id(n), head(n));
            let known = heads.get(Name::of(&id(0))).map(|(_, head)| *head);
            assert_eq!(known, Some(head(7)), "after {n}");
        }
        assert_eq!(heads.get(Name::of(&id(1))), None, "an unused head is evicted");
        heads.clear();
        assert_eq!(heads.get(Name::of(&id(0))), None);
    }
}
