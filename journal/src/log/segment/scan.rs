//! Segment scanning during recovery: lists the records of each group, finds the end of the segment,
//! and distinguishes a torn tail from corruption.
//!
//! A single writer appends to the log one group commit at a time: write, fsync, repeat. After a
//! crash, only the last group commit can therefore be incomplete, and any part of it may be
//! missing. Each frame records the offset at which its group commit began (`flush`). Let `end` be
//! the offset at which the chain of valid frames stops. The scan looks for valid frames after it:
//!
//! - If one has a `flush` greater than `end`, the data at `end` was durable before that frame was
//!   written but no longer verifies. This is corruption. Truncating would lose committed records,
//!   so opening the log fails.
//! - If there are none, or only frames of the group commit that covers `end`, this is treated as a
//!   torn tail. It is zeroed so that a leftover frame cannot chain to a later one. If the zeros are
//!   lost too, the chain rule detects the leftover: a frame must belong to the group commit of the
//!   preceding frame, or start a new one. The writer starts with a marker frame, so no new group
//!   commit starts where the torn one did.
//!
//! A final entry that lacks some of its writes is discarded with the torn tail.
//!
//! A frame that has a valid checksum but is not recognized was written by a later release. Opening
//! the log fails in that case too.
//!
//! Corruption in the last group commit before a crash looks like a torn tail, because no later
//! frame proves that it was durable. A marker frame provides that proof once the log has been idle
//! briefly or has shut down gracefully. Without it, the discarded tail may have been acknowledged.

use std::{io, ops::Range, path::Path};

use bytes::Bytes;

use crate::{
    disk::DiskFile,
    error::JournalError,
    id::ShardId,
    log::format::{
        entry::LogId,
        frame::{
            HEADER_BYTES, Header, Kind, claimed, claimed_bytes, is_of_later_release, stamp, verify,
        },
        framing::Framing,
        markers::{Applied, Begin, Carried, decode_applied, decode_begin, decode_carried},
    },
};

/// Size of each read from the file.
const WINDOW_BYTES: usize = 1 << 20;

/// Verifies the frames that start in `range`. Returns their count and the end of the last one.
pub(crate) fn verify_frames(
    path: &Path,
    file: &dyn DiskFile,
    salt: u64,
    range: Range<u64>,
) -> Result<(u64, u64), JournalError> {
    let mut window = Window::new(path, file)?;
    let mut at = range.start;
    let mut frames = 0;
    while at < range.end {
        let (header, _) = verify(window.frame_at(at)?, salt, at)
            .ok_or_else(|| JournalError::corrupt(path, at, "frame failed verification"))?;
        at += header.frame_bytes() as u64;
        frames += 1;
    }
    Ok((frames, at))
}

/// The result of scanning a segment. Excludes the individual writes of entries.
#[derive(Default)]
pub(crate) struct Scanned {
    /// The records, in write order.
    pub items: Vec<(ShardId, Item)>,
    /// Offset of the first frame.
    start: u64,
    /// Offset of the next frame to write.
    pub end: u64,
    /// Whether the last frame is a [`Kind::End`], which means that the segment is full.
    pub complete: bool,
    /// Offset at which the last group commit starts.
    pub last_commit: u64,
    /// Length of the torn tail after `end`, which must be [zeroed](zero_tail).
    pub torn: u64,
    /// Whether the torn tail could instead be a damaged group commit that was acknowledged.
    pub may_be_acknowledged: bool,
}

impl Scanned {
    /// Returns whether the segment has no frames.
    pub(crate) fn is_empty(&self) -> bool {
        self.end == self.start
    }
}

/// A per-group record in a segment.
pub(crate) enum Item {
    Entry { id: LogId, offset: u64, len: u32 },
    Vote(Bytes),
    Applied(Applied),
    Group(Carried),
}

/// The state allowed at the end of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tail {
    /// No later segment has data, so the last group commit may be torn.
    MayBeTorn,
    /// A later segment has frames, so this one must be complete.
    MustBeComplete,
}

/// Reads all frames of a segment.
pub(crate) fn scan(
    path: &Path,
    file: &dyn DiskFile,
    framing: Framing<'_>,
    tail: Tail,
) -> Result<Scanned, JournalError> {
    let (salt, start) = (framing.salt, framing.start());
    let mut window = Window::new(path, file)?;
    let mut chain = Chain(start);
    let mut scanned = Scanned { start, end: start, last_commit: start, ..Scanned::default() };
    let mut open = None;
    while !scanned.complete {
        let bytes = window.frame_at(scanned.end)?;
        let Some((header, payload)) = verify(bytes, salt, scanned.end) else {
            if is_of_later_release(bytes, salt, scanned.end) {
                let reason =
                    format!("the frame at byte {} was written by a later release", scanned.end);
                return Err(JournalError::Incompatible { path: path.to_owned(), reason });
            }
            break;
        };
        if !chain.accepts(&header, scanned.end) {
            break;
        }
        // The writes of an entry are decrypted only when the entry is read.
        let mut copy;
        let payload = if framing.key.is_some() && open.is_none() {
            copy = bytes[..header.frame_bytes()].to_vec();
            let (plain, _) = framing.open(&mut copy, scanned.end).ok_or_else(|| {
                JournalError::corrupt(path, scanned.end, "frame failed authentication")
            })?;
            &copy[HEADER_BYTES..plain.frame_bytes()]
        } else {
            payload
        };
        record_frame(&mut scanned, &mut open, &header, payload).ok_or_else(|| {
            JournalError::corrupt(path, scanned.end, "frame has invalid contents")
        })?;
        scanned.end += header.frame_bytes() as u64;
        scanned.last_commit = u64::from(header.flush);
        scanned.complete = header.kind == Kind::End;
    }
    if scanned.complete {
        return Ok(scanned);
    }
    if tail == Tail::MustBeComplete {
        let what = "segment ends prematurely although later segments have records";
        return Err(JournalError::corrupt(path, scanned.end, what));
    }
    if let Some(found) = later_commit(&mut window, salt, scanned.end)? {
        let what = format!(
            "frame failed verification although the frame at byte {found} shows that it was \
             durable"
        );
        return Err(JournalError::corrupt(path, scanned.end, what));
    }
    if let Some(entry) = open {
        // Discard the last entry: some of its writes are missing.
        scanned.end = entry.offset;
        scanned.last_commit = scanned.last_commit.min(entry.offset);
    }
    measure_tail(&mut window, salt, &mut scanned)?;
    Ok(scanned)
}

/// A partially read entry.
struct OpenEntry {
    shard: ShardId,
    id: LogId,
    offset: u64,
    /// Number and total size of the remaining writes.
    count: u32,
    bytes: u64,
}

/// Start offset of the preceding frame's group commit.
struct Chain(u64);

impl Chain {
    /// Returns whether the frame at `offset` continues the chain: it must belong to the preceding
    /// frame's group commit or start a new one. A marker is always the last frame of its group
    /// commit.
    fn accepts(&mut self, header: &Header, offset: u64) -> bool {
        let flush = u64::from(header.flush);
        let accepts = flush == self.0 || flush == offset;
        self.0 = if header.kind == Kind::Mark { u64::MAX } else { flush };
        accepts || planted!(LeftoverTail)
    }
}

/// Records a frame. Returns `None` if the frame is invalid at this position.
fn record_frame(
    scanned: &mut Scanned,
    open: &mut Option<OpenEntry>,
    header: &Header,
    payload: &[u8],
) -> Option<()> {
    let shard = header.shard;
    let offset = scanned.end;
    let item = match (header.kind, &mut *open) {
        (kind, Some(_)) if kind.is_write() => return record_write(scanned, open, header),
        (_, Some(_)) => return None,
        (Kind::Mark | Kind::End, None) => return Some(()),
        (Kind::Entry, None) => {
            let id = LogId { term: header.term.0, index: header.position.index() };
            if let Begin::Ops { count, bytes } = decode_begin(payload)? {
                // Encryption adds as much to each write as it has added to this frame.
                let overhead = u64::from(header.len) - payload.len() as u64;
                let bytes = u64::from(bytes) + u64::from(count) * overhead;
                *open = Some(OpenEntry { shard, id, offset, count, bytes });
                return Some(());
            }
            Item::Entry { id, offset, len: header.frame_bytes() as u32 }
        }
        (Kind::Vote, None) => Item::Vote(Bytes::copy_from_slice(payload)),
        (Kind::Applied, None) => Item::Applied(decode_applied(payload)?),
        (Kind::Group, None) => Item::Group(decode_carried(payload)?),
        _ => return None,
    };
    scanned.items.push((shard, item));
    Some(())
}

/// Records a write of the open entry. Returns `None` if it does not belong to that entry.
fn record_write(
    scanned: &mut Scanned,
    open: &mut Option<OpenEntry>,
    header: &Header,
) -> Option<()> {
    let is_own =
        |it: &&mut OpenEntry| it.shard == header.shard && it.id.index == header.position.index();
    let entry = open.as_mut().filter(is_own)?;
    let bytes = header.frame_bytes() as u64;
    entry.bytes = entry.bytes.checked_sub(bytes)?;
    entry.count -= 1;
    let Some(entry) = open.take_if(|entry| entry.count == 0) else { return Some(()) };
    let len = (scanned.end + bytes - entry.offset) as u32;
    scanned.items.push((entry.shard, Item::Entry { id: entry.id, offset: entry.offset, len }));
    (entry.bytes == 0).then_some(())
}

/// Finds the first valid frame after `end` that was written once all data up to `end` was durable.
fn later_commit(window: &mut Window<'_>, salt: u64, end: u64) -> Result<Option<u64>, JournalError> {
    if planted!(CutAtDamage) {
        return Ok(None);
    }
    let mut at = end + 1;
    while let Some(next) = window.next_nonzero(at)? {
        // A header may start with zero bytes, so step back far enough not to miss a frame.
        let from = next.saturating_sub(HEADER_BYTES as u64).max(at);
        for offset in from..=next {
            let frame = claimed(window.at_least(offset, HEADER_BYTES)?);
            if frame.is_some_and(|header| u64::from(header.flush) > end)
                && verify(window.frame_at(offset)?, salt, offset).is_some()
            {
                return Ok(Some(offset));
            }
        }
        at = next + 1;
    }
    Ok(None)
}

/// Measures the data after the end of the log.
///
/// A torn or damaged marker and a flipped bit in unwritten space cannot have been acknowledged.
/// They have at most one non-zero byte that a marker would not have, whereas any other frame has
/// several: it differs in its checksum, length and kind.
fn measure_tail(
    window: &mut Window<'_>,
    salt: u64,
    scanned: &mut Scanned,
) -> Result<(), JournalError> {
    if planted!(LeftoverTail) {
        return Ok(());
    }
    let end = scanned.end;
    let mut mark = [0; HEADER_BYTES];
    stamp(&mut mark, salt, end, Header { flush: end as u32, ..Header::new(Kind::Mark, 0) });
    let mut foreign = 0_u64;
    while let Some(at) = window.next_nonzero(end + scanned.torn)? {
        foreign += u64::from(window.at_least(at, 1)?.first() != mark.get((at - end) as usize));
        scanned.torn = at + 1 - end;
    }
    scanned.may_be_acknowledged = foreign > 1;
    Ok(())
}

/// Overwrites the torn tail with zeros.
pub(crate) fn zero_tail(file: &dyn DiskFile, scanned: &Scanned) -> io::Result<()> {
    let end = scanned.end + scanned.torn;
    let zeros = vec![0; WINDOW_BYTES.min(scanned.torn as usize)];
    for offset in (scanned.end..end).step_by(WINDOW_BYTES) {
        file.write_at(offset, &zeros[..zeros.len().min((end - offset) as usize)])?;
    }
    Ok(())
}

/// A sliding read window over a file.
struct Window<'a> {
    path: &'a Path,
    file: &'a dyn DiskFile,
    len: u64,
    start: u64,
    bytes: Vec<u8>,
    /// The file is known to have only zeros from this offset on.
    zeros_from: u64,
}

impl<'a> Window<'a> {
    fn new(path: &'a Path, file: &'a dyn DiskFile) -> Result<Self, JournalError> {
        let len = file.len().map_err(|e| JournalError::read(path, &e))?;
        Ok(Self { path, file, len, start: 0, bytes: Vec::new(), zeros_from: len })
    }

    /// Returns the bytes from `offset` on, including the whole frame that the header there
    /// describes. Returns fewer at the end of the file.
    fn frame_at(&mut self, offset: u64) -> Result<&[u8], JournalError> {
        let Some(bytes) = claimed_bytes(self.at_least(offset, HEADER_BYTES)?) else {
            return Ok(&[]);
        };
        if bytes as u64 > self.len.saturating_sub(offset) {
            return Ok(&[]);
        }
        self.at_least(offset, bytes)
    }

    fn at_least(&mut self, offset: u64, wanted: usize) -> Result<&[u8], JournalError> {
        let have = self.start + self.bytes.len() as u64;
        if offset < self.start || (offset + wanted as u64 > have && have < self.len) {
            let n = WINDOW_BYTES.max(wanted).min(self.len.saturating_sub(offset) as usize);
            // Growing with `resize` is a loop over the bytes in unoptimized builds.
            if n > self.bytes.len() {
                self.bytes = vec![0; n];
            }
            self.bytes.truncate(n);
            let read = self.file.read_exact_at(offset, &mut self.bytes);
            read.map_err(|e| JournalError::read(self.path, &e))?;
            self.start = offset;
        }
        let from = (offset - self.start) as usize;
        Ok(self.bytes.get(from..).unwrap_or(&[]))
    }

    /// Returns the offset of the first non-zero byte at or after `from`.
    fn next_nonzero(&mut self, from: u64) -> Result<Option<u64>, JournalError> {
        let mut offset = from;
        while offset < self.zeros_from {
            let bytes = self.at_least(offset, 1)?;
            let zeros = leading_zeros(bytes);
            let all = bytes.len();
            offset += zeros as u64;
            if zeros < all {
                return Ok(Some(offset));
            }
        }
        self.zeros_from = self.zeros_from.min(from);
        Ok(None)
    }
}

/// Counts leading zero bytes. Most of a segment is unwritten, and comparing whole blocks is a call
/// to `memcmp`, which is fast in unoptimized builds too.
fn leading_zeros(bytes: &[u8]) -> usize {
    let mut count = 0;
    for zeros in [&[0; 4096][..], &[0; 16], &[0]] {
        while bytes[count..].starts_with(zeros) {
            count += zeros.len();
        }
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_set_bit_is_found_at_any_offset() {
        let mut bytes = vec![0; 2 * 4096 + 37];
        for at in 0..bytes.len() {
            bytes[at] = 1;
            assert_eq!((leading_zeros(&bytes), leading_zeros(&bytes[..at])), (at, at));
            bytes[at] = 0;
        }
    }
}
