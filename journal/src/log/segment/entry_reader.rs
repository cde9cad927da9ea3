//! Reading, verifying and decoding stored entries into the form that Raft uses.

use bytes::BytesMut;

use super::{
    active::Live,
    entries::EntryLocation,
    read_mode::{ReadMiss, ReadMode},
};
use crate::{
    error::JournalError,
    id::{Position, ShardId},
    log::format::{
        entry::{Body, Entry, LogId, Ops},
        frame::{HEADER_BYTES, Header, Kind},
        markers::{Begin, decode_begin},
    },
};

/// Entries at most this far apart are fetched in one read.
const GAP_BYTES: u64 = 4096;
/// Maximum size of one read, excluding its last entry.
const READ_BYTES: u64 = 1 << 20;

/// An entry's id and location.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stored {
    pub shard: ShardId,
    pub id: LogId,
    pub spot: EntryLocation,
}

/// Reads entries from a segment in offset order and passes each to `each`. Blocks on disk I/O.
pub(crate) fn read_entries(
    live: &Live,
    entries: &[Stored],
    each: impl FnMut(Entry, &Stored) -> Result<(), JournalError>,
) -> Result<(), JournalError> {
    read_entries_by(ReadMode::Blocking, live, entries, each).map_err(ReadMiss::into_error)
}

/// Like [`read_entries`], with the given read mode. Some entries may have been passed to `each`
/// before a read that would block.
pub(crate) fn read_entries_by(
    access: ReadMode,
    live: &Live,
    entries: &[Stored],
    mut each: impl FnMut(Entry, &Stored) -> Result<(), JournalError>,
) -> Result<(), ReadMiss> {
    let mut rest = entries;
    while let Some(Stored { spot: first, .. }) = rest.first() {
        let mut end = first.offset + u64::from(first.len);
        let mut count = 1;
        while let Some(Stored { spot: next, .. }) = rest.get(count)
            && next.offset >= end
            && next.offset - end <= GAP_BYTES
            && end - first.offset < READ_BYTES
        {
            end = next.offset + u64::from(next.len);
            count += 1;
        }
        let mut buffer = vec![0; (end - first.offset) as usize];
        access.read(&live.path, &*live.file, first.offset, &mut buffer)?;
        for stored in &rest[..count] {
            let from = (stored.spot.offset - first.offset) as usize;
            let bytes = &mut buffer[from..from + stored.spot.len as usize];
            each(decode(live, stored, bytes)?, stored)?;
        }
        rest = &rest[count..];
    }
    Ok(())
}

/// Decodes an entry from its bytes in the segment.
fn decode(live: &Live, stored: &Stored, bytes: &mut [u8]) -> Result<Entry, JournalError> {
    let Stored { shard, id, spot: EntryLocation { offset, .. } } = *stored;
    let corrupt = |at: u64, what: &str| JournalError::corrupt(&live.path, at, what);
    let framing = live.framing();
    let (header, start) =
        framing.open(bytes, offset).ok_or_else(|| corrupt(offset, "frame failed verification"))?;
    let payload = &bytes[HEADER_BYTES..header.frame_bytes()];
    let ours = header.kind == Kind::Entry
        && header.shard == shard
        && (header.term.0, header.position.index()) == (id.term, id.index);
    let begin = ours.then(|| decode_begin(payload)).flatten();
    let body = match begin.ok_or_else(|| corrupt(offset, "frame is not the expected entry"))? {
        Begin::Blank => Body::Blank,
        Begin::Membership(members) => Body::Membership(members),
        Begin::Ops { .. } => {
            let mut ops = BytesMut::with_capacity(bytes.len() - start);
            let mut at = start;
            while at < bytes.len() {
                let place = offset + at as u64;
                let (header, stored) = framing
                    .open(&mut bytes[at..], place)
                    .ok_or_else(|| corrupt(place, "frame failed verification"))?;
                let position = Position::new(0, header.position.offset());
                let payload = &bytes[at + HEADER_BYTES..at + header.frame_bytes()];
                at += stored;
                ops.extend_from_slice(&Header { flush: 0, position, ..header }.unstamped());
                ops.extend_from_slice(payload);
            }
            let ops = Ops::parse(shard, ops.freeze());
            Body::Ops(ops.ok_or_else(|| corrupt(offset, "entry contains invalid writes"))?)
        }
    };
    Ok(Entry { id, body })
}
