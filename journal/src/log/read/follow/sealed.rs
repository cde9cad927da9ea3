//! Queries of the event index of a sealed file. They block on the disk.

use super::plan::Plan;
use crate::{
    error::JournalError,
    id::{Position, ShardId},
    log::{
        format::frame::Kind,
        segment::{
            event_index::{
                Hit, Keys, Postings,
                stored::{Block, PageRow, Posting, decode_postings, decode_root, decode_table},
            },
            footer::{ORDER_PLACES, decode_order_places, decode_order_top},
            index::BatchLocation,
            sealed::Sealed,
        },
    },
};

/// The most batches that one lookup returns.
const MAX_PLACES: usize = 4096;
/// A size that nearly all parts of a commit order fit in, so that one read is enough.
const PART_BYTES: u64 = 8 << 10;

/// The batches that may match, up to and including a position.
pub(super) type Selected = (Vec<BatchLocation>, Position);

/// A shard's index in one file, from a position on.
pub(super) struct ShardBlocks<'a> {
    sealed: &'a Sealed,
    /// The blocks that have records after the position. There is at least one.
    blocks: Vec<Block>,
    /// The last position and the offset of each part of the commit order.
    parts: Vec<(Position, u64)>,
    /// The first batch that has a record after the position.
    start: u64,
}

impl<'a> ShardBlocks<'a> {
    /// Opens the index of a shard that has records after `after` in the file. Returns `None` if the
    /// file has no index.
    pub(super) fn open(
        sealed: &'a Sealed,
        shard: ShardId,
        after: Position,
    ) -> Result<Option<Self>, JournalError> {
        let (Some(root), Some(row)) = (sealed.event_index.root, sealed.shard(shard)) else {
            return Ok(None);
        };
        let mut blocks = sealed.frame_blocking(root, Kind::Directory, decode_root)?;
        blocks.retain(|block| block.shard == shard && block.last > after);
        let parts = sealed.frame_blocking(row.top, Kind::OrderTop, decode_order_top)?;
        let part = parts.partition_point(|(last, _)| *last <= after);
        if blocks.last().is_none_or(|block| block.last != row.last_batch) || part == parts.len() {
            return Err(mismatch(sealed, root));
        }
        let is_read = |place: &BatchLocation| place.last() <= after;
        let read = match after < row.first {
            true => 0,
            false => sealed.order(shard, after)?.partition_point(is_read),
        };
        let start = (part * ORDER_PLACES + read) as u64;
        Ok(Some(Self { sealed, blocks, parts, start }))
    }

    fn postings<'b>(&'b self, block: &'b Block) -> Result<StoredBlock<'b>, JournalError> {
        let table = self.sealed.frame_blocking(block.table, Kind::Directory, decode_table)?;
        Ok(StoredBlock { sealed: self.sealed, block, table })
    }

    /// Returns the next batches that may match, or `None` if all of the next block may.
    pub(super) fn select(&self, plan: &Plan) -> Result<Option<Selected>, JournalError> {
        let block = &self.blocks[0];
        let Some(hits) = plan.select(&self.postings(block)?)? else { return Ok(None) };
        let hits = &hits[hits.partition_point(|hit| hit.batch < self.start)..];
        let (taken, rest) = hits.split_at(hits.len().min(MAX_PLACES));
        let part_of = |hit: &Hit| hit.batch as usize / ORDER_PLACES;
        let mut places = Vec::with_capacity(taken.len());
        for hits in taken.chunk_by(|a, b| part_of(a) == part_of(b)) {
            let part = self.parts.get(part_of(&hits[0]));
            let (_, offset) = *part.ok_or_else(|| mismatch(self.sealed, block.table))?;
            let next = self.parts.get(part_of(&hits[0]) + 1).map_or(u64::MAX, |part| part.1);
            let bytes = next.saturating_sub(offset).min(PART_BYTES) as usize;
            let wanted = hits.iter().map(|hit| hit.batch as usize % ORDER_PLACES);
            let decode = |payload: &[u8]| decode_order_places(payload, wanted, &mut places);
            self.sealed.frame_of_size(offset, bytes, Kind::Order, decode)?;
        }
        let last = places.last().filter(|_| !rest.is_empty());
        let through = last.map_or(block.last, BatchLocation::last);
        Ok(Some((places, through)))
    }

    /// Returns an upper bound on the number of matching events. Each block whose postings are
    /// combined exactly reduces `budget`, and a rougher bound is used once that is 0.
    pub(super) fn count(&self, plan: &Plan, budget: &mut u32) -> Result<u64, JournalError> {
        let mut events = 0_u64;
        for block in &self.blocks {
            let postings = self.postings(block)?;
            let found = if *budget == 0 && self.start <= block.first_batch {
                plan.bound(&postings)?
            } else {
                *budget = budget.saturating_sub(1);
                self.count_exactly(plan, &postings)?
            };
            events = events.saturating_add(found);
        }
        Ok(events)
    }

    fn count_exactly(&self, plan: &Plan, postings: &StoredBlock<'_>) -> Result<u64, JournalError> {
        let hits = match plan.select(postings)? {
            Some(hits) => hits,
            None if self.start <= postings.block.first_batch => return Ok(postings.events()),
            None => {
                // Every batch has exactly one posting for its time.
                let mut all = Vec::new();
                postings.find(&postings.times(), &mut all)?;
                all
            }
        };
        let unread = hits.iter().filter(|hit| hit.batch >= self.start);
        Ok(unread.map(|hit| u64::from(hit.events)).sum())
    }
}

fn mismatch(sealed: &Sealed, offset: u64) -> JournalError {
    JournalError::corrupt(&sealed.path, offset, "the event index does not match the commit order")
}

/// A block and its table of pages.
struct StoredBlock<'a> {
    sealed: &'a Sealed,
    block: &'a Block,
    table: Vec<PageRow>,
}

impl StoredBlock<'_> {
    fn pages(&self, keys: &Keys) -> impl Iterator<Item = &PageRow> {
        let (first, last) = (*keys.start(), *keys.end());
        self.table
            .iter()
            .filter(move |page| *page.keys.end() >= first && *page.keys.start() <= last)
    }

    fn read(&self, page: &PageRow, keys: &Keys) -> Result<Vec<Posting>, JournalError> {
        let decode = |payload: &[u8]| decode_postings(payload, keys);
        self.sealed.frame_blocking(page.offset, Kind::Directory, decode)
    }
}

impl Postings for StoredBlock<'_> {
    fn find(&self, keys: &Keys, out: &mut Vec<Hit>) -> Result<(), JournalError> {
        for page in self.pages(keys) {
            out.extend(self.read(page, keys)?.into_iter().map(|posting| Hit {
                batch: self.block.first_batch + u64::from(posting.batch),
                events: posting.events,
            }));
        }
        Ok(())
    }

    fn count(&self, keys: &Keys) -> Result<u64, JournalError> {
        self.pages(keys).try_fold(0_u64, |sum, page| {
            let events = match keys.contains(page.keys.start()) && keys.contains(page.keys.end()) {
                true => page.events,
                false => self.read(page, keys)?.iter().map(|it| u64::from(it.events)).sum(),
            };
            Ok(sum.saturating_add(events))
        })
    }

    fn events(&self) -> u64 {
        self.block.events
    }

    fn times(&self) -> Keys {
        self.block.times.clone()
    }
}
