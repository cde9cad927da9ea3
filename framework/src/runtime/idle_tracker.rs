//! Idle tracking for entities, without a timer per entity or any update to shared structures per
//! command.
//!
//! Each active entity has one entry, keyed by the time at which it was last known to be used. That
//! time is rechecked only when the entry becomes the oldest; an entity that has been used since is
//! reinserted with its newer time. The oldest entry whose time is still accurate is therefore the
//! longest-idle entity.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

/// The usage data of one entity. All times are in milliseconds.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    /// The time of the last use.
    used: AtomicU64,
    /// The key of the entity's entry, valid if `number` is not zero. Modified under the lock around
    /// [`IdleTracker`].
    recorded: AtomicU64,
    number: AtomicU64,
    /// The recent use count, halved every [`HALF_LIFE_MS`], in the low 32 bits. The high bits hold
    /// the time of the last halving in units of `HALF_LIFE_MS`.
    heat: AtomicU64,
}

/// The half-life of the use count, in milliseconds.
const HALF_LIFE_MS: u64 = 8192;
/// The number of longest-idle entities whose use counts are compared.
const SAMPLE: usize = 8;

impl Usage {
    /// Records a use. Must be called by one task at a time.
    pub(crate) fn touch(&self, now: u64) {
        self.used.store(now, Relaxed);
        let heat = (self.heat(now) + 1).min(u64::from(u32::MAX));
        self.heat.store((now / HALF_LIFE_MS) << 32 | heat, Relaxed);
    }

    /// Returns the decayed use count.
    pub(crate) fn heat(&self, now: u64) -> u64 {
        let heat = self.heat.load(Relaxed);
        let halvings = (now / HALF_LIFE_MS).saturating_sub(heat >> 32).min(32);
        (heat & u64::from(u32::MAX)) >> halvings
    }

    fn key(&self) -> (u64, u64) {
        (self.recorded.load(Relaxed), self.number.load(Relaxed))
    }
}

/// An item whose usage is tracked.
pub(crate) trait Used {
    fn usage(&self) -> &Usage;
}

/// The entities of one kind, ordered by idle time.
pub(crate) struct IdleTracker<T> {
    /// Keyed by time and a unique tiebreaker.
    entries: BTreeMap<(u64, u64), Arc<T>>,
    next: u64,
}

impl<T: Used> IdleTracker<T> {
    pub(crate) fn new() -> Self {
        Self { entries: BTreeMap::new(), next: 0 }
    }

    /// Adds an entity, or moves it to another time.
    pub(crate) fn insert(&mut self, time: u64, entity: Arc<T>) {
        self.remove(&entity);
        self.next += 1;
        entity.usage().recorded.store(time, Relaxed);
        entity.usage().number.store(self.next, Relaxed);
        self.entries.insert((time, self.next), entity);
    }

    /// Returns a few of the entities that have been idle the longest, and a few of the newest.
    pub(crate) fn sample(&self) -> Vec<Arc<T>> {
        let all = self.entries.values();
        all.clone().take(2 * SAMPLE).chain(all.rev().take(2 * SAMPLE)).cloned().collect()
    }

    /// Removes an entity.
    pub(crate) fn remove(&mut self, entity: &T) {
        self.entries.remove(&entity.usage().key());
    }

    /// Returns the least-used of the longest-idle entities, so that a burst of entities used only
    /// once does not evict frequently used ones.
    pub(crate) fn coldest(&mut self, now: u64) -> Option<Arc<T>> {
        let sample = SAMPLE.min(self.entries.len());
        // Each is reinserted at `now`, so it is sampled only once.
        let found: Vec<_> = (0..sample).filter_map(|_| self.longest(u64::MAX, now)).collect();
        let coldest = found.iter().min_by_key(|entity| entity.usage().heat(now)).cloned();
        for entity in found {
            if !coldest.as_ref().is_some_and(|coldest| Arc::ptr_eq(coldest, &entity)) {
                self.insert(entity.usage().used.load(Relaxed), entity);
            }
        }
        coldest
    }

    /// Returns the longest-idle entity, if it has been idle since `limit` or earlier. It is
    /// reinserted at `now`, because it may decline to passivate.
    pub(crate) fn longest(&mut self, limit: u64, now: u64) -> Option<Arc<T>> {
        loop {
            let (&(recorded, _), entity) = self.entries.first_key_value()?;
            if recorded > limit {
                return None;
            }
            let (entity, used) = (entity.clone(), entity.usage().used.load(Relaxed));
            if used <= recorded {
                self.insert(now, entity.clone());
                return Some(entity);
            }
            self.insert(used, entity);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Used for Usage {
        fn usage(&self) -> &Usage {
            self
        }
    }

    fn three() -> (IdleTracker<Usage>, Vec<Arc<Usage>>) {
        let mut idle = IdleTracker::new();
        let entities: Vec<_> = (0..3).map(|_| Arc::new(Usage::default())).collect();
        for (time, entity) in (0..).zip(&entities) {
            entity.touch(time);
            idle.insert(time, entity.clone());
        }
        (idle, entities)
    }

    #[test]
    fn longest_idle_comes_first_and_used_entities_are_reinserted() {
        let (mut idle, entities) = three();
        entities[0].touch(10);
        let mut longest = |limit| {
            let found = idle.longest(limit, 20)?;
            entities.iter().position(|entity| Arc::ptr_eq(entity, &found))
        };
        assert_eq!([longest(9), longest(9), longest(9)], [Some(1), Some(2), None]);
        assert_eq!([longest(10), longest(19)], [Some(0), None], "it was used at 10");
        assert_eq!(longest(20), Some(1), "entities returned earlier are due again");
        assert_eq!(idle.entries.len(), 3, "each has one entry");
    }

    #[test]
    fn frequently_used_entities_are_not_evicted() {
        let (mut idle, entities) = three();
        (0..5).for_each(|_| entities[0].touch(3));
        entities[1].touch(4);
        let coldest = idle.coldest(9).expect("three entities are tracked");
        assert!(Arc::ptr_eq(&coldest, &entities[2]), "the oldest of the least-used entities");
        assert_eq!(entities[0].heat(9), 6);
        assert_eq!(entities[0].heat(9 + 2 * HALF_LIFE_MS), 1, "halved twice");
        assert_eq!(entities[0].heat(u64::MAX), 0, "forgotten");
        assert_eq!(idle.entries.len(), 3);
    }

    #[test]
    fn removed_entities_are_not_tracked() {
        let (mut idle, entities) = three();
        entities.iter().for_each(|entity| idle.remove(entity));
        assert!(idle.entries.is_empty() && idle.longest(u64::MAX, 0).is_none());
        idle.insert(5, entities[1].clone());
        idle.insert(6, entities[1].clone());
        assert_eq!(idle.entries.len(), 1);
    }
}
