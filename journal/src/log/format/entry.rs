//! The entries of a group's log, as Raft sees them and as they are laid out in the node's log.
//!
//! An entry consists of an `Entry` frame, which holds its term and frame count, followed by that
//! many frames: batches, deletions and claims, each with its position in the entry. The frame that
//! links the batches of an atomic append has its own position and directly precedes them.
//!
//! Frames are encoded once, when the entry is proposed. The network carries them unchanged, and the
//! writer only stamps them with their location.

use std::mem::take;

use bytes::Bytes;

use super::frame::{HEADER_BYTES, Header, Kind};
use crate::id::{Position, ShardId, Term};

/// The Raft id of an entry. Indexes start at 0, and a group's first entry is its membership.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct LogId {
    /// The Raft term in which the entry was proposed.
    pub term: u64,
    pub index: u64,
}

/// The contents of an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Body {
    /// An empty entry, which a new leader appends first.
    Blank,
    /// The group's new membership, encoded by the Raft layer.
    Membership(Bytes),
    /// Writes.
    Ops(Ops),
}

/// An entry of a group's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub id: LogId,
    pub body: Body,
}

impl Entry {
    /// Returns the entry's writes, if it has any.
    pub(crate) fn ops(&self) -> Option<&Ops> {
        if let Body::Ops(ops) = &self.body { Some(ops) } else { None }
    }

    /// Returns the entry's approximate size, in memory and on disk.
    pub(crate) fn bytes(&self) -> usize {
        HEADER_BYTES
            + 16
            + match &self.body {
                Body::Blank => 0,
                Body::Membership(bytes) => bytes.len(),
                Body::Ops(ops) => ops.bytes.len(),
            }
    }
}

/// The writes of an entry, as frames whose headers are complete except for the checksum, `flush`
/// and the log index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ops {
    bytes: Bytes,
    /// Number of writes.
    count: u32,
    /// Number of positions that the writes occupy.
    records: u32,
    /// A node-local tag by which the proposer recognizes its own entry, or 0 if there is none.
    tag: u64,
}

/// A single write within an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Op {
    /// The kind, the writer epoch (`term`) and the offset within the entry (in `position`).
    pub header: Header,
    pub payload: Bytes,
}

impl Ops {
    pub(crate) fn count(&self) -> u32 {
        self.count
    }

    pub(crate) fn records(&self) -> u32 {
        self.records
    }

    /// Returns the tag set by [`tagged`](Self::tagged), which is never sent or stored.
    pub(crate) fn tag(&self) -> u64 {
        self.tag
    }

    pub(crate) fn tagged(self, tag: u64) -> Self {
        Self { tag, ..self }
    }

    /// Returns the unstamped frames, as they are sent and stored.
    pub(crate) fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Returns the size of the frames in a segment that adds `overhead` bytes to each.
    pub(crate) fn stored_bytes(&self, overhead: usize) -> usize {
        self.bytes.len() + self.count as usize * overhead
    }

    /// Validates untrusted bytes. Returns `None` unless they are well-formed write frames.
    pub(crate) fn parse(shard: ShardId, bytes: Bytes) -> Option<Self> {
        let mut at = 0;
        let mut count = 0;
        let mut records = 0u32;
        // Number of batches still expected in the current atomic append.
        let mut linked = 0;
        while at < bytes.len() {
            let header = Header::parse(&bytes[at..])?;
            let fits = header.shard == shard
                && header.kind.is_write()
                && (header.kind != Kind::Split || header.frame_bytes() == bytes.len())
                && (linked == 0 || header.kind == Kind::Batch)
                && header.position.index() == 0
                && u32::from(header.position.offset()) == records
                && header.frame_bytes() <= bytes.len() - at;
            if !fits {
                return None;
            }
            let payload = &bytes[at + HEADER_BYTES..at + header.frame_bytes()];
            linked = match header.kind {
                Kind::Together => super::codec::decode_together(payload)?,
                Kind::Skip => 1,
                _ => linked.saturating_sub(1),
            };
            records += match header.kind {
                Kind::Batch => super::codec::batch_count(payload)?,
                _ => 1,
            };
            count += 1;
            at += header.frame_bytes();
        }
        let fits = records as usize <= Position::MAX_RECORDS_PER_ENTRY;
        (count > 0 && linked == 0 && fits).then_some(Self { bytes, count, records, tag: 0 })
    }

    /// Returns the split, if that is what the entry holds.
    pub(crate) fn split(&self) -> Option<Op> {
        let header = Header::parse(&self.bytes).filter(|it| it.kind == Kind::Split)?;
        Some(Op { header, payload: self.bytes.slice(HEADER_BYTES..header.frame_bytes()) })
    }

    /// Iterates over the writes in order. The payloads share the entry's buffer.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Op> + '_ {
        let mut at = 0;
        std::iter::from_fn(move || {
            let header = Header::parse(self.bytes.get(at..)?)?;
            let end = at + header.frame_bytes();
            let payload = self.bytes.slice(at + HEADER_BYTES..end);
            at = end;
            Some(Op { header, payload })
        })
    }
}

/// A builder that combines writes into one entry.
#[derive(Debug)]
pub(crate) struct OpsBuilder {
    shard: ShardId,
    bytes: Vec<u8>,
    count: u32,
    records: u32,
}

impl OpsBuilder {
    pub(crate) fn new(shard: ShardId) -> Self {
        Self { shard, bytes: Vec::new(), count: 0, records: 0 }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn records(&self) -> u32 {
        self.records
    }

    /// Allocates space for this many bytes of frames, so that a cached entry wastes none.
    pub(crate) fn reserve(&mut self, bytes: usize) {
        self.bytes.reserve(bytes);
    }

    /// Adds a write, given as a frame with space reserved for the header, as produced by the codec.
    pub(crate) fn push(&mut self, kind: Kind, epoch: Term, records: u32, frame: &[u8]) {
        let position = Position::new(0, self.records as u16);
        let header = Header::new(kind, frame.len() - HEADER_BYTES);
        let header = Header { shard: self.shard, position, term: epoch, ..header };
        self.bytes.extend_from_slice(&header.unstamped());
        self.bytes.extend_from_slice(&frame[HEADER_BYTES..]);
        self.count += 1;
        self.records += records;
    }

    /// Returns the collected writes and resets the builder.
    pub(crate) fn take(&mut self) -> Ops {
        let bytes = take(&mut self.bytes).into();
        Ops { bytes, count: take(&mut self.count), records: take(&mut self.records), tag: 0 }
    }
}
