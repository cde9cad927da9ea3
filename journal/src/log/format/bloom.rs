//! The filter of a sealed file (a Bloom filter): which entities it does *not* know. One page is read to ask
//! it, a small one, and of 200 entities that are not there it lets one through.
//!
//! It has as many pages as the directory. An entity's hash says on which of them it has its bits. Each page
//! is a frame of the kind that the directory has: releases without filters know that one, and pass it over.

use xxhash_rust::xxh3::xxh3_64;

use super::frame::HEADER_BYTES;

/// A page, header included: 11 bits for each entity.
pub(crate) const FILTER_BYTES: usize = 384;
/// Bits of a page.
const BITS: u64 = (FILTER_BYTES - HEADER_BYTES) as u64 * 8;
/// So many of them are an entity's: with these it lets the fewest through.
const PER_ENTITY: u32 = 7;

/// On which of so many pages a hash is, or would be, as hashes are evenly spread.
pub(crate) fn page_of(hash: u64, pages: u64) -> u64 {
    ((u128::from(hash) * u128::from(pages)) >> 64) as u64
}

/// The bits of an entity on its page.
fn bits(hash: u64) -> impl Iterator<Item = usize> {
    // On one page the hashes begin alike, and in a copy of a shard they end alike: so they are hashed again.
    let mixed = xxh3_64(&hash.to_le_bytes());
    let (first, step) = (mixed as u32, (mixed >> 32) as u32);
    (0..PER_ENTITY).map(move |n| {
        let at = first.wrapping_add(n.wrapping_mul(step));
        ((u64::from(at) * BITS) >> 32) as usize
    })
}

/// Notes an entity on its page, which is given without its header.
pub(crate) fn add(page: &mut [u8], hash: u64) {
    for bit in bits(hash) {
        page[bit / 8] |= 1 << (bit % 8);
    }
}

/// Whether an entity may have been noted on its page. Where not, it was not.
pub(crate) fn may_have(page: &[u8], hash: u64) -> bool {
    bits(hash).all(|bit| page.get(bit / 8).is_none_or(|byte| (byte >> (bit % 8)) & 1 == 1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::segment::footer::PAGE_ROWS;

    #[test]
    fn it_lets_all_through_that_are_there_and_few_others() {
        // As in a copy of one shard of 256.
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

    /// These bits are on users' disks: with others, entities would not be found. Never change the
    /// expectations.
    #[test]
    fn the_bits_are_golden() {
        let hash = 3_040_282_637_688_808_107;
        assert_eq!(page_of(hash, 100), 16);
        assert_eq!(bits(hash).collect::<Vec<_>>(), [2471, 1336, 201, 1882, 747, 2428, 1293]);
    }
}
