//! Encoding and decoding of the parts of a sealed file's index. See [`sealed`](super::sealed) for
//! the file layout.

use bytes::Bytes;

use super::index::{BatchLocation, EntityIndex, Run};
use crate::{
    id::{EntityId, Position, Seq, ShardId, Term},
    log::format::{
        codec::{Reader, put_entity, put_varint},
        entry::LogId,
        frame::HEADER_BYTES,
        markers::{put_membership, read_membership},
    },
};

/// Size of a directory page, including its header.
pub(crate) const PAGE_BYTES: usize = 4096;
/// Size of a directory row: a hash and an offset.
pub(crate) const ROW_BYTES: usize = 16;
/// Number of rows per page.
pub(crate) const PAGE_ROWS: usize = (PAGE_BYTES - HEADER_BYTES) / ROW_BYTES;
/// Number of batches in each part of a shard's commit order, except the last. The event index
/// relies on this to find a batch by its number.
pub(crate) const ORDER_PLACES: usize = 512;
/// Size of the trailer, including its header.
pub(crate) const TRAILER_BYTES: usize = HEADER_BYTES + 64;
/// The tag that marks a shard's row as a checkpoint. 0 means no checkpoint, and 1 is unused.
const CHECKPOINT: u8 = 2;
/// The tags of [`Base::Dropped`] and [`Base::Refilled`], which need cluster level 4.
const DROPPED: u8 = 3;
const REFILLED: u8 = 4;

/// The tag of [`Base::Inherited`], which needs cluster level 6.
const INHERITED: u8 = 5;

/// The offsets of the parts of a sealed file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Trailer {
    /// End offset of the entities' frames.
    pub entities_end: u64,
    pub directory: u64,
    pub pages: u64,
    pub shards: u64,
    pub entities: u64,
    pub events: u64,
    /// Number of entities for which the file records a deletion.
    pub deletions: u64,
    /// Offset of the filter, or 0 if the file has none, as in releases without filters.
    pub filter: u64,
}

impl Trailer {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![0; HEADER_BYTES];
        let Self { entities_end, directory, pages, shards, entities, events, deletions, filter } =
            *self;
        for n in [entities_end, directory, pages, shards, entities, events, deletions, filter] {
            out.extend_from_slice(&n.to_le_bytes());
        }
        out
    }

    pub(crate) fn decode(payload: &[u8]) -> Option<Trailer> {
        let at = |i: usize| -> Option<u64> {
            Some(u64::from_le_bytes(payload.get(i * 8..i * 8 + 8)?.try_into().ok()?))
        };
        Some(Trailer {
            entities_end: at(0)?,
            directory: at(1)?,
            pages: at(2)?,
            shards: at(3)?,
            entities: at(4)?,
            events: at(5)?,
            deletions: at(6)?,
            filter: at(7)?,
        })
    }
}

/// A sealed file's metadata for one shard.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ShardRow {
    pub shard: ShardId,
    /// Positions of the first and last batch in the file. Both are zero if it has none.
    pub first: Position,
    pub last_batch: Position,
    /// The last position used by any kind of frame.
    pub last: Position,
    pub epoch: Term,
    /// Offset of the `OrderTop` frame.
    pub top: u64,
    /// The Raft term of the shard's last entry in or before the file.
    pub term: Term,
    /// Number of the shard's events in the file.
    pub events: u64,
    /// Set if the file holds all of the shard's data up to this point, which makes its data in
    /// older files obsolete.
    pub checkpoint: Option<Checkpoint>,
}

/// The metadata of a checkpoint. Entries that follow it but lie in older segments remain part of
/// the group's log, unless they belong to a [different
/// history](super::entries::Entries::diverges_after).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    /// The group's membership, encoded by the Raft layer, and the entry that established it.
    pub membership: Option<(LogId, Bytes)>,
    pub base: Base,
}

/// What replaced a shard's older data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Base {
    /// An image of the shard.
    Image,
    /// Nothing. The group's log is empty again, and only its vote remains.
    Dropped,
    /// Nothing, followed in this file by the group's log from its first entry.
    Refilled,
    /// The shard's share of its parent's data, which stays where it is: in the files from the one
    /// that holds segment `from` up to this one.
    Inherited { from: u64 },
}

impl Base {
    /// Returns whether the shard's data was dropped.
    pub(crate) fn drops(self) -> bool {
        matches!(self, Self::Dropped | Self::Refilled)
    }
}

impl ShardRow {
    /// Returns the shard's last entry in or before the file.
    pub(crate) fn entry(&self) -> LogId {
        LogId { term: self.term.0, index: self.last.index() }
    }

    /// Returns whether the shard's data in older files was dropped, and may still have to be
    /// removed from them.
    pub(crate) fn drops(&self) -> bool {
        self.checkpoint.as_ref().is_some_and(|checkpoint| checkpoint.base.drops())
    }

    /// Returns whether this file makes the shard's data in older files obsolete.
    pub(crate) fn replaces(&self) -> bool {
        self.checkpoint.is_some()
    }
}

/// Encodes the rows of the `Shards` frame.
pub(crate) fn encode_shards(rows: &[ShardRow]) -> Vec<u8> {
    let mut out = vec![0; HEADER_BYTES];
    put_varint(&mut out, rows.len() as u64);
    for row in rows {
        let first = row.first.to_u64();
        let last_batch = row.last_batch.to_u64();
        for n in
            [u64::from(row.shard.0), first, last_batch, row.last.to_u64(), row.epoch.0, row.top]
        {
            put_varint(&mut out, n);
        }
    }
    // Omit the group section if it holds no information.
    if rows.iter().any(|row| row.term > Term(0) || row.replaces()) {
        rows.iter().for_each(|row| put_group(&mut out, row));
    }
    out
}

fn put_group(out: &mut Vec<u8>, row: &ShardRow) {
    put_varint(out, row.term.0);
    put_varint(out, row.events);
    let Some(checkpoint) = &row.checkpoint else { return out.push(0) };
    out.push(match checkpoint.base {
        Base::Image => CHECKPOINT,
        Base::Dropped => DROPPED,
        Base::Refilled => REFILLED,
        Base::Inherited { .. } => INHERITED,
    });
    if let Base::Inherited { from } = checkpoint.base {
        put_varint(out, from);
    }
    put_membership(out, checkpoint.membership.as_ref());
}

fn read_group(reader: &mut Reader<'_>, row: &mut ShardRow) -> Option<()> {
    row.term = Term(reader.varint()?);
    row.events = reader.varint()?;
    let base = match reader.byte()? {
        0 => return Some(()),
        CHECKPOINT => Base::Image,
        DROPPED => Base::Dropped,
        REFILLED => Base::Refilled,
        INHERITED => Base::Inherited { from: reader.varint()? },
        _ => return None,
    };
    row.checkpoint = Some(Checkpoint { membership: read_membership(reader)?, base });
    Some(())
}

pub(crate) fn decode_shards(payload: &[u8]) -> Option<Vec<ShardRow>> {
    let mut reader = Reader::new(payload);
    let mut rows = Vec::new();
    for _ in 0..reader.varint()? {
        rows.push(ShardRow {
            shard: ShardId(u16::try_from(reader.varint()?).ok()?),
            first: Position::from_u64(reader.varint()?),
            last_batch: Position::from_u64(reader.varint()?),
            last: Position::from_u64(reader.varint()?),
            epoch: Term(reader.varint()?),
            top: reader.varint()?,
            ..ShardRow::default()
        });
    }
    if reader.remaining() > 0 {
        rows.iter_mut().try_for_each(|row| read_group(&mut reader, row))?;
    }
    Some(rows)
}

/// Decodes a directory page into hashes and the offsets of their `Entity` frames.
pub(crate) fn decode_page(payload: &[u8]) -> Option<Vec<(u64, u64)>> {
    let rows = payload.as_chunks::<ROW_BYTES>().0.iter().map(|row| u128::from_le_bytes(*row));
    let used = rows.clone().position(|row| row == 0).unwrap_or(rows.len());
    Some(rows.take(used).map(|row| (row as u64, (row >> 64) as u64)).collect())
}

/// Encodes an `Entity` frame.
pub(crate) fn encode_entity(entity: &EntityId, index: &EntityIndex) -> Vec<u8> {
    let mut out = vec![0; HEADER_BYTES];
    put_entity(&mut out, entity);
    put_varint(&mut out, index.last_seq.0);
    put_varint(&mut out, index.deleted_to.map_or(0, |to| to.0.saturating_add(1)));
    put_varint(&mut out, index.runs.len() as u64);
    let (mut seq, mut offset) = (0, 0);
    for run in &index.runs {
        put_varint(&mut out, run.first_seq - seq);
        put_varint(&mut out, run.last_seq - run.first_seq);
        put_varint(&mut out, run.offset - offset);
        put_varint(&mut out, u64::from(run.len));
        (seq, offset) = (run.last_seq, run.offset);
    }
    out
}

/// Decodes an `Entity` frame's payload.
pub(crate) fn decode_entity(payload: &[u8]) -> Option<(EntityId, EntityIndex)> {
    let mut reader = Reader::new(payload);
    let entity = reader.entity()?;
    let last_seq = Seq(reader.varint()?);
    let deleted_to = reader.varint()?.checked_sub(1).map(Seq);
    let count = reader.varint()?;
    let mut runs = Vec::with_capacity((count as usize).min(reader.remaining()));
    let (mut seq, mut offset) = (0u64, 0u64);
    for _ in 0..count {
        let first_seq = seq.checked_add(reader.varint()?)?;
        seq = first_seq.checked_add(reader.varint()?)?;
        offset = offset.checked_add(reader.varint()?)?;
        let len = u32::try_from(reader.varint()?).ok()?;
        runs.push(Run { first_seq, last_seq: seq, offset, len });
    }
    Some((entity, EntityIndex { runs, last_seq, deleted_to }))
}

/// Encodes one part of a shard's commit order.
pub(crate) fn encode_order(places: &[BatchLocation]) -> Vec<u8> {
    let mut out = vec![0; HEADER_BYTES];
    put_varint(&mut out, places.len() as u64);
    let mut position = 0;
    for place in places {
        put_varint(&mut out, place.position.to_u64() - position);
        put_varint(&mut out, u64::from(place.records));
        put_varint(&mut out, place.offset);
        put_varint(&mut out, u64::from(place.len));
        position = place.position.to_u64();
    }
    out
}

pub(crate) fn decode_order(payload: &[u8]) -> Option<Vec<BatchLocation>> {
    let mut reader = Reader::new(payload);
    let count = reader.varint()?;
    let mut places = Vec::with_capacity((count as usize).min(reader.remaining()));
    let mut position = 0u64;
    for _ in 0..count {
        places.push(read_place(&mut reader, &mut position)?);
    }
    Some(places)
}

/// Appends some batches of a part to `out`. `wanted` are their indexes, in ascending order.
pub(crate) fn decode_order_places(
    payload: &[u8],
    wanted: impl Iterator<Item = usize>,
    out: &mut Vec<BatchLocation>,
) -> Option<()> {
    let mut reader = Reader::new(payload);
    reader.varint()?;
    let (mut next, mut position) = (0, 0);
    for index in wanted {
        for _ in next..index {
            read_place(&mut reader, &mut position)?;
        }
        out.push(read_place(&mut reader, &mut position)?);
        next = index + 1;
    }
    Some(())
}

/// Decodes the batch that follows the one at `position`, and advances that.
#[inline]
fn read_place(reader: &mut Reader<'_>, position: &mut u64) -> Option<BatchLocation> {
    *position = position.checked_add(reader.varint()?)?;
    let records = u32::try_from(reader.varint()?).ok().filter(|records| *records > 0)?;
    position.checked_add(records.into())?;
    Some(BatchLocation {
        position: Position::from_u64(*position),
        records,
        offset: reader.varint()?,
        len: u32::try_from(reader.varint()?).ok()?,
    })
}

/// Encodes the index of a shard's commit order: the last position and the offset of each part.
pub(crate) fn encode_order_top(parts: &[(Position, u64)]) -> Vec<u8> {
    let mut out = vec![0; HEADER_BYTES];
    put_varint(&mut out, parts.len() as u64);
    for (last, offset) in parts {
        put_varint(&mut out, last.to_u64());
        put_varint(&mut out, *offset);
    }
    out
}

pub(crate) fn decode_order_top(payload: &[u8]) -> Option<Vec<(Position, u64)>> {
    let mut reader = Reader::new(payload);
    let count = reader.varint()?;
    (0..count).map(|_| Some((Position::from_u64(reader.varint()?), reader.varint()?))).collect()
}
