//! A Bloom filter over the entities that have a snapshot.
//!
//! Most entities of a large application have too few events for one. Without the filter, each of
//! their recoveries would switch threads and read pages of other entities' snapshots.

use std::sync::{
    OnceLock,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use duractor_journal::EntityId;

/// The filter has 2^19 words, or 4 MiB. With four million entities, 1 in 30 others passes it.
const INDEX_BITS: u32 = 19;

/// The filter. Entities are never removed from it.
#[derive(Default)]
pub(crate) struct Presence {
    words: OnceLock<Box<[AtomicU64]>>,
    /// Whether every entity in the file has been added.
    is_complete: AtomicBool,
}

impl Presence {
    /// Allocates the filter. Until then, [`add`](Self::add) does nothing.
    pub(crate) fn enable(&self) {
        self.words.get_or_init(|| (0..1 << INDEX_BITS).map(|_| AtomicU64::new(0)).collect());
    }

    pub(crate) fn set_complete(&self, is_complete: bool) {
        self.is_complete.store(is_complete, Ordering::Release);
    }

    pub(crate) fn add(&self, entity: &EntityId) {
        if let Some((word, bits)) = self.place(entity) {
            word.fetch_or(bits, Ordering::Release);
        }
    }

    /// Returns whether an entity certainly has no snapshot.
    pub(crate) fn excludes(&self, entity: &EntityId) -> bool {
        self.is_complete.load(Ordering::Acquire)
            && self
                .place(entity)
                .is_some_and(|(it, bits)| it.load(Ordering::Acquire) & bits != bits)
    }

    fn place(&self, entity: &EntityId) -> Option<(&AtomicU64, u64)> {
        let words = self.words.get()?;
        // The hashes of one shard share some of their bits.
        let mixed = entity.hash64().wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let bits = [21, 27, 33, 39].iter().fold(0, |bits, at| bits | 1 << ((mixed >> at) % 64));
        Some((&words[(mixed >> (64 - INDEX_BITS)) as usize], bits))
    }
}
