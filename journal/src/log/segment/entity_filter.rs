//! A Bloom filter in memory over the entities of many sealed files, so that the lookup of a new
//! entity reads none of them.
//!
//! An entity sets one bit in each word of one cache line. A false positive falls back to the
//! files' own filters, which can take thousands of reads, so each entity gets at least 24 bits.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use xxhash_rust::xxh3::xxh3_128;

use super::{
    read_mode::{ReadMiss, ReadMode},
    sealed::Sealed,
};
use crate::{error::JournalError, log::format::bloom::page_of};

type Block = [AtomicU64; 8];

/// The number of entities for which a block is sized.
const PER_BLOCK: u64 = 21;
/// The most blocks, which take 256 MiB. Beyond 88 million entities, false positives increase.
const MAX_BLOCKS: u64 = 4 << 20;

/// The filter. A reader may rely on a file's entities once it has a file set that says so, whose
/// lock orders the accesses.
pub(crate) struct EntityFilter {
    blocks: Box<[Block]>,
    /// The approximate number of different entities.
    entities: AtomicU64,
}

impl EntityFilter {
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

    fn bits(&self, hash: u64) -> impl Iterator<Item = (&AtomicU64, u64)> {
        // The hashes of one shard share some of their bits.
        let mixed = xxh3_128(&hash.to_le_bytes());
        let block = &self.blocks[page_of((mixed >> 64) as u64, self.blocks.len() as u64) as usize];
        block.iter().zip((mixed as u64).to_le_bytes().map(|byte| 1 << (byte % 64)))
    }

    /// Returns whether an entity may have been added. There are no false negatives.
    pub(crate) fn may_have(&self, hash: u64) -> bool {
        self.bits(hash).all(|(word, bit)| word.load(Relaxed) & bit != 0)
    }

    fn add(&self, hash: u64) {
        if !self.may_have(hash) {
            self.bits(hash).for_each(|(word, bit)| _ = word.fetch_or(bit, Relaxed));
            self.entities.fetch_add(1, Relaxed);
        }
    }

    /// Adds the entities in a file's directory, unless the log stops first.
    pub(crate) fn add_file(
        &self,
        sealed: &Sealed,
        is_stopped: &dyn Fn() -> bool,
    ) -> Result<(), JournalError> {
        for page in 0..sealed.trailer.pages {
            if is_stopped() {
                return Err(JournalError::Closed);
            }
            let rows = sealed.page(page, ReadMode::Blocking).map_err(ReadMiss::into_error)?;
            rows.into_iter().for_each(|(hash, _)| self.add(hash));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_filter_has_no_false_negatives_and_few_false_positives() {
        let filter = EntityFilter::new(50_000);
        (0..100_000).for_each(|n| filter.add(n << 8));
        assert!((0..100_000).all(|n| filter.may_have(n << 8)));
        let wrong = (100_000..200_000).filter(|n| filter.may_have(n << 8)).count();
        assert!(wrong < 500, "{wrong} of 100,000");
        assert!(filter.grown(0).is_none() && filter.grown(1_000).is_some());
    }
}
