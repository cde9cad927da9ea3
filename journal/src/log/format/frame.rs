//! Frames, the unit of every log file.
//!
//! ```text
//!  0        4        8        12   13   14     16         24         32
//!  | crc    | len    | flush  |kind|  0 | group| position | term     | payload (len bytes)
//! ```
//! All numbers are little-endian.
//!
//! `crc` is the crc32c of the file's salt, the frame's offset in the file, and everything after the
//! crc, so bytes from another file or offset fail verification.
//!
//! `flush` is the start offset of the group commit that wrote this frame. All bytes before it were
//! durable before this frame was written, which distinguishes corruption from a torn tail (see
//! [`segment::scan`](crate::log::segment::scan)).

use crate::id::{Position, ShardId, Term};

/// Size of a frame's header.
pub(crate) const HEADER_BYTES: usize = 32;
/// Maximum payload length that is accepted when reading a file.
pub(crate) const MAX_PAYLOAD_BYTES: usize = 1 << 28;

/// The type of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    /// A batch of one entity's events.
    Batch = 1,
    /// The deletion of an entity's events up to a sequence number.
    Delete = 2,
    /// The installation of a new writer epoch, which is the frame's term.
    Claim = 3,
    /// A marker that everything before it is durable, written when no group commit follows.
    Mark = 4,
    /// The last frame of a segment, or of the events of a sealed file.
    End = 5,
    /// Sealed files only: the index of the entity whose frames precede it.
    Entity = 6,
    /// Sealed files only: one part of a shard's commit order.
    Order = 7,
    /// Sealed files only: the offsets of the parts of a shard's commit order.
    OrderTop = 8,
    /// Sealed files only: a page of the entity directory.
    Directory = 9,
    /// Sealed files only: the metadata of the shards.
    Shards = 10,
    /// Sealed files only: the offsets of all other parts. It is the last frame of the file.
    Trailer = 11,
    /// The start of a Raft entry. The frame holds the entry's index and term.
    Entry = 12,
    /// The replica's Raft vote in a group.
    Vote = 13,
    /// A group's last applied entry, and the applied writes that were rejected.
    Applied = 14,
    /// A group's state carried over from older segments: membership, vote and last entry.
    Group = 15,
    /// The start of an atomic append: the batches that follow take effect together or not at all.
    Together = 16,
    /// A deletion that may extend beyond the entity's last event. It is followed by a batch with a
    /// placeholder for the last deleted event, so that indexes need no special case.
    Skip = 17,
    /// A split of the shard, which is the only write of its entry. The payload is the new
    /// [shard map](super::splits).
    Split = 18,
    /// Encrypted files only: the wrapped data key, directly after the file's header.
    Key = 32,
}

impl Kind {
    pub(crate) fn from_u8(kind: u8) -> Option<Kind> {
        use Kind::*;
        const ALL: [Kind; 18] = [
            Batch, Delete, Claim, Mark, End, Entity, Order, OrderTop, Directory, Shards, Trailer,
            Entry, Vote, Applied, Group, Together, Skip, Split,
        ];
        ALL.get(usize::from(kind).wrapping_sub(1)).copied().or((kind == Key as u8).then_some(Key))
    }

    /// Returns whether frames of this kind are part of an entry.
    pub(crate) fn is_write(self) -> bool {
        matches!(
            self,
            Kind::Batch | Kind::Delete | Kind::Claim | Kind::Together | Kind::Skip | Kind::Split
        )
    }
}

/// A frame's header without its checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    pub len: u32,
    pub flush: u32,
    pub kind: Kind,
    pub shard: ShardId,
    pub position: Position,
    pub term: Term,
}

impl Header {
    /// Returns the header of a frame that has `len` bytes of payload and belongs to no group.
    pub(crate) fn new(kind: Kind, len: usize) -> Self {
        let position = Position::ZERO;
        Self { len: len as u32, flush: 0, kind, shard: ShardId(0), position, term: Term(0) }
    }

    /// Returns the size of the header and payload in bytes.
    pub(crate) fn frame_bytes(&self) -> usize {
        HEADER_BYTES + self.len as usize
    }

    /// Encodes the header without a checksum or location.
    pub(crate) fn unstamped(self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[4..8].copy_from_slice(&self.len.to_le_bytes());
        bytes[8..12].copy_from_slice(&self.flush.to_le_bytes());
        bytes[12] = self.kind as u8;
        bytes[14..16].copy_from_slice(&self.shard.0.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.position.to_u64().to_le_bytes());
        bytes[24..32].copy_from_slice(&self.term.0.to_le_bytes());
        bytes
    }

    /// Parses the header at the start of `bytes`, or returns `None` if it is invalid. Does not
    /// verify the checksum.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Header> {
        let bytes: &[u8; HEADER_BYTES] = bytes.get(..HEADER_BYTES)?.try_into().ok()?;
        let u32_at = |at: usize| {
            u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
        };
        let u64_at = |at: usize| u64::from(u32_at(at)) | (u64::from(u32_at(at + 4)) << 32);
        let header = Header {
            len: u32_at(4),
            flush: u32_at(8),
            kind: Kind::from_u8(bytes[12])?,
            shard: ShardId(u16::from_le_bytes([bytes[14], bytes[15]])),
            position: Position::from_u64(u64_at(16)),
            term: Term(u64_at(24)),
        };
        (bytes[13] == 0 && header.len as usize <= MAX_PAYLOAD_BYTES).then_some(header)
    }
}

/// Returns the crc32c of `bytes`, bound to their offset and the file's salt.
pub(crate) fn bound_crc(salt: u64, offset: u64, bytes: &[u8]) -> u32 {
    if planted!(UnboundFrames) {
        return crc32c::crc32c(bytes);
    }
    let mut place = [0; 16];
    place[..8].copy_from_slice(&salt.to_le_bytes());
    place[8..].copy_from_slice(&offset.to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c(&place), bytes)
}

/// Writes the header and checksum for the given offset into the first [`HEADER_BYTES`] bytes of a
/// frame, which must be reserved for it.
pub(crate) fn stamp(frame: &mut [u8], salt: u64, offset: u64, header: Header) {
    debug_assert_eq!(header.frame_bytes(), frame.len());
    frame[..HEADER_BYTES].copy_from_slice(&header.unstamped());
    let crc = bound_crc(salt, offset, &frame[4..]);
    frame[..4].copy_from_slice(&crc.to_le_bytes());
}

/// Returns the frame at the start of `bytes`, which were read from `offset`, if it is complete and
/// valid.
pub(crate) fn verify(bytes: &[u8], salt: u64, offset: u64) -> Option<(Header, &[u8])> {
    let header = Header::parse(bytes)?;
    let frame = bytes.get(..header.frame_bytes())?;
    is_intact(frame, salt, offset).then(|| (header, &frame[HEADER_BYTES..]))
}

/// Returns whether the checksum of a complete frame is correct.
fn is_intact(frame: &[u8], salt: u64, offset: u64) -> bool {
    let crc = u32::from_le_bytes([frame[0], frame[1], frame[2], frame[3]]);
    crc == bound_crc(salt, offset, &frame[4..])
}

/// Returns whether the frame at the start of `bytes` is complete and has a correct checksum but is
/// unknown to this version, which means that a later release wrote it.
pub(crate) fn is_of_later_release(bytes: &[u8], salt: u64, offset: u64) -> bool {
    let frame = claimed_bytes(bytes).and_then(|len| bytes.get(..len));
    frame.is_some_and(|frame| {
        // Unwritten space has kind 0.
        frame[12] != 0 && Header::parse(frame).is_none() && is_intact(frame, salt, offset)
    })
}

/// Returns the unverified header of the frame at the start of `bytes`.
pub(crate) fn claimed(bytes: &[u8]) -> Option<Header> {
    Header::parse(bytes)
}

/// Returns the unverified size of the frame at the start of `bytes`, even if its kind is unknown.
pub(crate) fn claimed_bytes(bytes: &[u8]) -> Option<usize> {
    let header = bytes.get(..HEADER_BYTES)?;
    let len = u32::from_le_bytes([header[4], header[5], header[6], header[7]]) as usize;
    (len <= MAX_PAYLOAD_BYTES).then_some(HEADER_BYTES + len)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> (Vec<u8>, Header) {
        let mut frame = vec![0; HEADER_BYTES];
        frame.extend_from_slice(b"payload");
        let header = Header {
            len: 7,
            flush: 64,
            kind: Kind::Batch,
            shard: ShardId(3),
            position: Position::new(9, 1),
            term: Term(2),
        };
        stamp(&mut frame, 77, 4096, header);
        (frame, header)
    }

    #[test]
    fn frame_verifies_only_at_its_own_location() {
        let (frame, header) = sample();
        assert_eq!(verify(&frame, 77, 4096), Some((header, &b"payload"[..])));
        assert_eq!(verify(&frame, 77, 4104), None, "another offset");
        assert_eq!(verify(&frame, 78, 4096), None, "another file");
        assert_eq!(verify(&frame[..frame.len() - 1], 77, 4096), None, "truncated");
    }

    #[test]
    fn every_bit_flip_is_detected() {
        let (frame, _) = sample();
        for bit in 0..frame.len() * 8 {
            let mut frame = frame.clone();
            frame[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(verify(&frame, 77, 4096), None, "bit {bit}");
            assert!(!is_of_later_release(&frame, 77, 4096), "bit {bit}");
        }
    }

    /// These bytes are on users' disks. Never change the expected value.
    #[test]
    fn frame_matches_golden_bytes() {
        let (frame, _) = sample();
        let hex = data_encoding::HEXLOWER.encode(&frame);
        assert_eq!(
            hex,
            "d55dcdac07000000400000000100030001000900000000000200000000000000\
             7061796c6f6164"
        );
    }
}
