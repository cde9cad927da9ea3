//! Bloom filters in memory over the entities of many sealed files, so that a lookup reads few of them.
//!
//! An entity sets one bit in each word of one cache line. A false positive falls back to the
//! files' own filters, which can take thousands of reads, so each entity gets at least 24 bits.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::log::format::bloom::page_of;

type Block = [AtomicU64; 8];

/// The number of entities for which a block is sized.
const PER_BLOCK: u64 = 21;
/// The most blocks, which take 256 MiB. Beyond 88 million entities, false positives increase.
const MAX_BLOCKS: u64 = 4 << 20;

/// The number of files that share a key in the filter of [`Scope::Cohort`].
const FILES_PER_COHORT: u64 = 16;

/// What a filter tells about an entity.
#[derive(Clone, Copy)]
pub(crate) enum Scope {
    /// Whether any file has it.
    Log,
    /// Whether a certain cohort of consecutive files has it. This filter has an entry for each such
    /// cohort, so it can fill up much sooner.
    Cohort,
}

impl Scope {
    pub(crate) const ALL: [Self; 2] = [Self::Log, Self::Cohort];

    /// Returns the number of sealed files from which a log has the filter.
    pub(crate) fn min_files(self) -> usize {
        match self {
            Self::Log => 4,
            Self::Cohort => 3 * FILES_PER_COHORT as usize,
        }
    }

    /// Returns the cohort of the file that has `older` files before it when it is added.
    pub(crate) fn cohort(self, older: usize) -> u64 {
        match self {
            Self::Log => 0,
            Self::Cohort => older as u64 / FILES_PER_COHORT,
        }
    }
}

/// A file's place in a filter.
#[derive(Default)]
pub(crate) struct Filtered {
    /// One more than the file's cohort, or 0. It changes only together with the file set.
    cohort: AtomicU64,
    /// Whether there has been an attempt to add the file.
    pub is_tried: AtomicBool,
}

impl Filtered {
    /// Returns the cohort under which the filter has the file's entities, if it has them.
    pub(crate) fn cohort(&self) -> Option<u64> {
        self.cohort.load(Relaxed).checked_sub(1)
    }

    pub(crate) fn set_cohort(&self, cohort: Option<u64>) {
        self.cohort.store(cohort.map_or(0, |it| it + 1), Relaxed);
    }
}

/// A filter. A reader may rely on a file's entities once it has a file set that says so, whose
/// lock orders the accesses.
pub(crate) struct EntityFilter {
    blocks: Box<[Block]>,
    /// The approximate number of different entities.
    entities: AtomicU64,
}

impl EntityFilter {
    pub(crate) fn bytes(&self) -> usize {
        size_of_val(&*self.blocks)
    }

    /// Creates an empty filter with capacity for twice as many entities.
    pub(crate) fn new(entities: u64) -> Self {
        let blocks = (entities.saturating_mul(2) / PER_BLOCK + 1).min(MAX_BLOCKS);
        Self { blocks: (0..blocks).map(|_| Block::default()).collect(), entities: 0.into() }
    }

    /// Returns an empty, larger filter if `more` entities could exceed this one's capacity.
    pub(crate) fn grown(&self, more: u64) -> Option<Self> {
        let entities = self.entities.load(Relaxed).saturating_add(more);
        let blocks = self.blocks.len() as u64;
        (entities > blocks * PER_BLOCK && blocks < MAX_BLOCKS).then(|| Self::new(entities))
    }

    fn bits(&self, hash: u64, cohort: u64) -> impl Iterator<Item = (&AtomicU64, u64)> {
        // The hashes of one shard share some of their bits.
        let mixed = xxh3_128_with_seed(&hash.to_le_bytes(), cohort);
        let block = &self.blocks[page_of((mixed >> 64) as u64, self.blocks.len() as u64) as usize];
        block.iter().zip((mixed as u64).to_le_bytes().map(|byte| 1 << (byte % 64)))
    }

    /// Returns whether an entity may have been added to a cohort. There are no false negatives.
    pub(crate) fn may_have(&self, hash: u64, cohort: u64) -> bool {
        self.bits(hash, cohort).all(|(word, bit)| word.load(Relaxed) & bit != 0)
    }

    pub(crate) fn add(&self, hash: u64, cohort: u64) {
        if !self.may_have(hash, cohort) {
            self.bits(hash, cohort).for_each(|(word, bit)| _ = word.fetch_or(bit, Relaxed));
            self.entities.fetch_add(1, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_filter_has_no_false_negatives_and_few_false_positives() {
        let filter = EntityFilter::new(50_000);
        (0..100_000).for_each(|n| filter.add(n << 8, 0));
        assert!((0..100_000).all(|n| filter.may_have(n << 8, 0)));
        let wrong = (100_000..200_000).filter(|n| filter.may_have(n << 8, 0)).count();
        assert!(wrong < 500, "{wrong} of 100,000");
        assert!(filter.grown(0).is_none() && filter.grown(1_000).is_some());
    }
}
