//! The Bloom filter of a sealed file, which rules out entities that the file does *not* contain. A
//! query reads one small page and has a false positive rate of 1 in 200.
//!
//! The filter has as many pages as the directory, and an entity's hash selects its page. Each page
//! uses the directory's frame kind, which releases without filters recognize and skip.

use xxhash_rust::xxh3::xxh3_64;

use super::frame::HEADER_BYTES;

/// Size of a page including its header, which gives 11 bits per entity.
pub(crate) const FILTER_BYTES: usize = 384;
/// Number of bits per page.
const BITS: u64 = (FILTER_BYTES - HEADER_BYTES) as u64 * 8;
/// Number of bits set per entity, chosen to minimize false positives.
const PER_ENTITY: u32 = 7;

/// Returns the page for a hash, assuming uniformly distributed hashes.
pub(crate) fn page_of(hash: u64, pages: u64) -> u64 {
    ((u128::from(hash) * u128::from(pages)) >> 64) as u64
}

/// Returns an entity's bit positions within its page.
fn bits(hash: u64) -> impl Iterator<Item = usize> {
    // Rehash, because hashes on one page share their high bits, and hashes in a checkpoint of one
    // shard share their low bits.
    let mixed = xxh3_64(&hash.to_le_bytes());
    let first = mixed as u32;
    let step = (mixed >> 32) as u32;
    (0..PER_ENTITY).map(move |n| {
        let at = first.wrapping_add(n.wrapping_mul(step));
        ((u64::from(at) * BITS) >> 32) as usize
    })
}

/// Adds an entity to its page, which is passed without its header.
pub(crate) fn add(page: &mut [u8], hash: u64) {
    for bit in bits(hash) {
        page[bit / 8] |= 1 << (bit % 8);
    }
}

/// Returns whether an entity may have been added to its page. There are no false negatives.
pub(crate) fn may_have(page: &[u8], hash: u64) -> bool {
    bits(hash).all(|bit| page.get(bit / 8).is_none_or(|byte| (byte >> (bit % 8)) & 1 == 1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::segment::footer::PAGE_ROWS;

    #[test]
    fn no_false_negatives_and_few_false_positives() {
        // Hashes as in a checkpoint of one shard out of 256.
        let hash = |n: u64| xxh3_64(&n.to_le_bytes()) / 256 * 256;
        let (pages, known) = (100, 100 * PAGE_ROWS as u64);
        let mut filter = vec![[0_u8; FILTER_BYTES - HEADER_BYTES]; 100];
        for n in 0..known {
            add(&mut filter[page_of(hash(n), pages) as usize], hash(n));
        }
        let may_have = |n: u64| may_have(&filter[page_of(hash(n), pages) as usize], hash(n));
        assert!((0..known).all(may_have));
        let wrong = (known..2 * known).filter(|n| may_have(*n)).count() as u64;
        assert!(wrong * 100 < known, "{wrong} of {known}");
    }

    /// These bits are on users' disks. If they changed, entities would not be found. Never change
    /// the expected values.
    #[test]
    fn bits_match_golden_values() {
        let hash = 3_040_282_637_688_808_107;
        assert_eq!(page_of(hash, 100), 16);
        assert_eq!(bits(hash).collect::<Vec<_>>(), [2471, 1336, 201, 1882, 747, 2428, 1293]);
    }
}
