//! The encoding of a sealed file's event index.
//!
//! ```text
//! root    = version (1)  block*                     by shard, then in commit order
//! block   = shard first_batch batches events last_position least_time greatest_time table_offset
//! table   = (first_key last_key events page_offset)*       one row per page of a block
//! page    = posting*                                       by key, then by batch
//! posting = (batch_delta << 2 | has_key << 1 | has_events) [key_delta] [events]
//! ```
//! All numbers are varints. Batches are numbered from the start of their block, and their deltas
//! are zigzag-encoded. Deltas refer to the previous posting of the page, or to 0. `events` is 1 if
//! it is omitted.
//!
//! The root, tables and pages use the directory's frame kind, which earlier releases verify but
//! read only where the trailer points. The root is the frame after `Shards`.

use std::sync::atomic::{AtomicBool, Ordering};

use super::Keys;
use crate::{
    id::{Position, ShardId},
    log::format::{
        codec::{Reader, put_varint},
        frame::HEADER_BYTES,
    },
};

const VERSION: u8 = 1;

/// Files with fewer events have no index, because reading all of them is as fast.
pub(crate) const MIN_EVENTS: u64 = 32;

/// The state of an open sealed file's index. None of its contents stay in memory.
#[derive(Debug, Default)]
pub(crate) struct StoredIndex {
    /// The offset of the root, if the file has an index.
    pub root: Option<u64>,
    /// Whether a reader found the index missing or damaged.
    wanted: AtomicBool,
    /// Whether maintenance has tried to rewrite the file for that reason.
    attempted: AtomicBool,
}

impl StoredIndex {
    /// Asks for the file to be rewritten with a new index. Returns `false` if that was done before.
    pub(crate) fn request_rewrite(&self) -> bool {
        !self.wanted.swap(true, Ordering::AcqRel)
    }

    /// Returns `true`, once, if a rewrite was requested.
    pub(crate) fn take_request(&self) -> bool {
        self.wanted.load(Ordering::Acquire) && !self.attempted.swap(true, Ordering::AcqRel)
    }
}

/// A row of the root.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Block {
    pub shard: ShardId,
    pub first_batch: u64,
    pub batches: u32,
    pub events: u64,
    /// The position of the last record.
    pub last: Position,
    pub times: Keys,
    pub table: u64,
}

/// A row of a block's table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PageRow {
    pub keys: Keys,
    pub events: u64,
    pub offset: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Posting {
    pub key: u64,
    pub batch: u32,
    pub events: u32,
}

pub(super) fn zigzag(delta: i64) -> u64 {
    ((delta << 1) ^ (delta >> 63)) as u64
}

pub(super) fn unzigzag(number: u64) -> i64 {
    (number >> 1) as i64 ^ -((number & 1) as i64)
}

/// Decodes rows until the payload ends.
pub(crate) fn rows<T>(
    payload: &[u8],
    mut row: impl FnMut(&mut Reader<'_>) -> Option<T>,
) -> Option<Vec<T>> {
    let mut reader = Reader::new(payload);
    let mut rows = Vec::new();
    while reader.remaining() > 0 {
        rows.push(row(&mut reader)?);
    }
    Some(rows)
}

pub(crate) fn encode_root(blocks: &[Block]) -> Vec<u8> {
    let mut out = vec![0; HEADER_BYTES];
    out.push(VERSION);
    for block in blocks {
        let Block { shard, first_batch, batches, events, last, times, table } = block.clone();
        let (least, greatest) = times.into_inner();
        let shard = shard.0.into();
        let batches = batches.into();
        for n in [shard, first_batch, batches, events, last.to_u64(), least, greatest, table] {
            put_varint(&mut out, n);
        }
    }
    out
}

pub(crate) fn decode_root(payload: &[u8]) -> Option<Vec<Block>> {
    rows(payload.strip_prefix(&[VERSION])?, |reader| {
        Some(Block {
            shard: ShardId(reader.varint()?.try_into().ok()?),
            first_batch: reader.index()?,
            batches: reader.varint()?.try_into().ok()?,
            events: reader.varint()?,
            last: Position::from_u64(reader.varint()?),
            times: reader.varint()?..=reader.varint()?,
            table: reader.varint()?,
        })
    })
}

pub(crate) fn encode_table(pages: &[PageRow]) -> Vec<u8> {
    let mut out = vec![0; HEADER_BYTES];
    for page in pages {
        for n in [*page.keys.start(), *page.keys.end(), page.events, page.offset] {
            put_varint(&mut out, n);
        }
    }
    out
}

pub(crate) fn decode_table(payload: &[u8]) -> Option<Vec<PageRow>> {
    rows(payload, |reader| {
        let keys = reader.varint()?..=reader.varint()?;
        Some(PageRow { keys, events: reader.varint()?, offset: reader.varint()? })
    })
}

/// Encodes postings that are sorted by key.
pub(crate) fn encode_postings(postings: &[Posting]) -> Vec<u8> {
    let mut out = vec![0; HEADER_BYTES];
    let mut before = Posting::default();
    for &posting in postings {
        let delta = zigzag(i64::from(posting.batch) - i64::from(before.batch));
        let has_key = posting.key != before.key;
        let has_events = posting.events != 1;
        put_varint(&mut out, delta << 2 | u64::from(has_key) << 1 | u64::from(has_events));
        if has_key {
            put_varint(&mut out, posting.key - before.key);
        }
        if has_events {
            put_varint(&mut out, posting.events.into());
        }
        before = posting;
    }
    out
}

/// Decodes the postings of a page that have these keys.
pub(crate) fn decode_postings(payload: &[u8], keys: &Keys) -> Option<Vec<Posting>> {
    let mut reader = Reader::new(payload);
    let mut found = Vec::new();
    let mut key = 0_u64;
    let mut batch = 0_u32;
    while reader.remaining() > 0 && key <= *keys.end() {
        let head = reader.varint()?;
        batch = (i64::from(batch) + unzigzag(head >> 2)).try_into().ok()?;
        if head & 2 != 0 {
            key = key.checked_add(reader.varint()?)?;
        }
        let events = if head & 1 != 0 { reader.varint()?.try_into().ok()? } else { 1 };
        if keys.contains(&key) {
            found.push(Posting { key, batch, events });
        }
    }
    Some(found)
}
