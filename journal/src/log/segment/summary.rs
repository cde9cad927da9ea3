//! What a sealed file keeps in memory so that a lookup reads only the directory page that it needs.

use crate::log::format::{
    bloom::{FILTER_BYTES, may_have, page_of},
    frame::HEADER_BYTES,
};

/// A page of a file's Bloom filter, without its header.
pub(crate) type FilterPage = [u8; FILTER_BYTES - HEADER_BYTES];

/// A copy of a file's Bloom filter, and the last hash of each directory page.
pub(crate) struct Summary {
    pub filter: Vec<FilterPage>,
    pub last_hashes: Vec<u64>,
}

impl Summary {
    /// The memory for each directory page, which is about 1.4 bytes per entity.
    pub(crate) const PAGE_BYTES: u64 = size_of::<(FilterPage, u64)>() as u64;

    /// Returns the first directory page that may have a hash, or `None` if the file lacks it.
    pub(crate) fn find(&self, hash: u64) -> Option<u64> {
        let pages = self.filter.len() as u64;
        may_have(self.filter.get(page_of(hash, pages) as usize)?, hash)
            .then(|| self.last_hashes.partition_point(|last| *last < hash) as u64)
            .filter(|page| *page < pages)
    }
}
