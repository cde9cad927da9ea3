//! The requests between sites, and to the owners of a site's shards.
//!
//! A message is a version byte and a value in the postcard format. Add new variants at the end.
//! Each variant names the type of its reply, which is sent as a `Result` of its encoding.

use std::time::Duration;

use bytes::Bytes;
use duractor::{
    EntityId, Position, Seq, ShardId, ShardMap,
    site::{
        SiteRole,
        internal::{PrimaryTerm, SystemChanges},
    },
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    error::{Result, rejected},
    history::Cut,
    status::Promotion,
};
use crate::{capture::reader::Task, format::data::Data};

const VERSION: u8 = 1;
/// The largest ratio that LZ4 can reach.
const MAX_COMPRESSION: usize = 256;

pub(super) fn encode(value: &impl Serialize) -> Result<Bytes> {
    Ok(postcard::to_io(value, vec![VERSION]).map_err(rejected)?.into())
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    let value = bytes.strip_prefix(&[VERSION]).and_then(|rest| postcard::from_bytes(rest).ok());
    value.ok_or_else(|| rejected("a site's message is malformed, or from a later release"))
}

pub(super) fn decode_reply<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    decode(&decode::<Result<Bytes>>(bytes)??)
}

/// A request from another site.
#[derive(Serialize, Deserialize)]
pub(super) struct PeerMessage {
    /// The name that the sender expects this site to have.
    pub(super) to: String,
    /// The sender's history, which is empty before it has a role.
    pub(super) history: Vec<PrimaryTerm>,
    pub(super) request: PeerRequest,
}

#[derive(Serialize, Deserialize)]
pub(super) enum PeerRequest {
    /// [`Hello`].
    Hello,
    /// The recorded shapes, as `Vec<Bytes>`.
    Shapes,
    /// [`Pulled`]. Without `tasks`, the source takes a new cut.
    Pull { cursor: Cursor, tasks: Vec<Task>, budget: Budget },
    /// [`MergePage`]: the multi-site events after the cursor, except those that `reader` wrote.
    Merge { cursor: Cursor, reader: u64, budget: Budget },
    /// [`Scanned`]: the digests of the next entities, as of the positions.
    Scan { from: ScanCursor, through: Vec<Position> },
    /// `(Vec<Task>, Vec<Digest>)`: the digests of what changed between the positions.
    Changed { since: Vec<Position>, through: Vec<Position>, tasks: Vec<Task> },
    /// `(Seq, Cut)`: the number of the pause, and a cut that has all writes.
    Pause { successor: String },
    /// `()`.
    Resume { pause: Seq },
    /// `()`. The paused primary becomes a standby of the sender, which has `cut`.
    Yield { pause: Seq, term: PrimaryTerm, cut: Cut },
}

/// A request to a shard's owner. The first two go to shard 0.
#[derive(Serialize, Deserialize)]
pub(super) enum OwnerRequest {
    /// The reply to the message.
    Peer(PeerMessage),
    Operator(Operation),
    /// An application entity if the shard has any, as `Option<EntityId>`.
    FindData,
    /// `(Task, (Bytes, bool))`: the changes, and whether snapshots stand in for some events.
    Read {
        task: Task,
        max_bytes: usize,
    },
    /// `(Task, Vec<Digest>)`.
    Changed {
        task: Task,
        max_bytes: usize,
    },
    /// `(Vec<Digest>, Option<EntityId>)`: the digests, and the entity after which to continue.
    Scan {
        after: Option<EntityId>,
        through: Position,
    },
    /// `Vec<Digest>`: those that cannot be compared yet.
    Compare(Vec<Digest>),
    /// `()`.
    Apply(ShardFrame),
    /// `(Position, Bytes, bool)`: the events, and whether they reach the shard's end.
    ReadMultiSite {
        after: Position,
        reader: u64,
        max_bytes: usize,
    },
    /// `()`.
    Merge(Bytes),
}

#[derive(Serialize, Deserialize)]
pub(super) enum Operation {
    /// `SiteStatus`.
    Status,
    /// `SiteStatus`.
    Verify(bool),
    /// `SiteStatus`.
    Follow(String),
    /// `Promoted`.
    Switchover { verified: bool },
    /// `Promoted`.
    Promote(Promotion),
}

#[derive(Serialize, Deserialize)]
pub(super) struct Hello {
    pub(super) role: SiteRole,
    pub(super) history: Vec<PrimaryTerm>,
}

/// Positions in another site's shards. It is also stored as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cursor {
    /// Identifies the log that the positions belong to, if it is known.
    pub(super) log: Option<u64>,
    pub(super) positions: Vec<Position>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Budget {
    pub(super) max_bytes: usize,
    pub(super) compress: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Pulled {
    /// For a new cut: the source's own positions, the primary's cut, and the age of that.
    pub(super) began: Option<(Vec<Position>, Cut, Duration)>,
    pub(super) tasks: Vec<Task>,
    pub(super) frame: Frame,
    /// The number of the source's recorded shapes.
    pub(super) shapes: u64,
}

/// Changes of a source. A standby stores them in this form.
#[derive(Serialize, Deserialize)]
pub(super) struct Frame {
    /// Identifies the source's log.
    pub(super) log: u64,
    pub(super) map: ShardMap,
    /// Whether snapshots stand in for some events. They may be newer than the cut.
    pub(super) compacted: bool,
    pub(super) data: Packed,
    /// The cut that this frame completes. The standby sets it.
    pub(super) completes: Option<Cut>,
}

/// One shard's part of a frame.
#[derive(Serialize, Deserialize)]
pub(super) struct ShardFrame {
    /// The frame's last event in the inbox.
    pub(super) seq: Seq,
    pub(super) log: u64,
    pub(super) compacted: bool,
    pub(super) data: Bytes,
    pub(super) system: SystemChanges,
}

/// Encoded [`Data`].
#[derive(Serialize, Deserialize)]
pub(super) struct Packed {
    /// The original size, if the bytes are compressed with LZ4.
    original: Option<usize>,
    pub(super) bytes: Bytes,
}

impl Packed {
    pub(super) fn new(parts: &[Bytes], compress: bool) -> Self {
        let plain = parts.concat();
        let original = (compress && !plain.is_empty()).then_some(plain.len());
        let bytes = if original.is_some() { lz4_flex::compress(&plain) } else { plain };
        Self { original, bytes: bytes.into() }
    }

    pub(super) fn unpack(&self) -> Result<Data> {
        let Some(size) = self.original else { return Ok(Data::from_plain(&self.bytes)?) };
        let plain = lz4_flex::decompress(&self.bytes, size.min(self.bytes.len() * MAX_COMPRESSION));
        Ok(Data::from_plain(&plain.map_err(rejected)?)?)
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct MergePage {
    pub(super) cursor: Cursor,
    pub(super) data: Packed,
    pub(super) is_last: bool,
}

/// A shard, and the entity after which its scan continues.
pub(super) type ScanCursor = (ShardId, Option<EntityId>);

pub(super) type Scanned = (Vec<Digest>, Option<ScanCursor>);

/// A summary of an entity's events up to a cut.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Digest {
    pub(super) entity: EntityId,
    /// The first and the last event with their hash, unless none exists.
    pub(super) events: Option<(Seq, Seq, u128)>,
    /// The last deleted event, which may be after the cut.
    pub(super) deleted_to: Seq,
}

#[cfg(test)]
mod tests {
    use duractor::Timestamp;

    use super::*;

    #[test]
    fn version_1_is_stable() {
        let positions = vec![Position::from_u64(5)];
        let cursor = Cursor { log: Some(7), positions: positions.clone() };
        let budget = Budget { max_bytes: 9, compress: true };
        let request = PeerRequest::Pull { cursor, tasks: Vec::new(), budget };
        let message = encode(&PeerMessage { to: "a".into(), history: Vec::new(), request });
        assert_eq!(message.unwrap()[..], [1, 1, b'a', 0, 2, 1, 7, 1, 5, 0, 9, 1]);
        let completes = Some(Cut { lineage: 3, positions, time: Timestamp(4) });
        let (map, data) = (ShardMap::new(2), Packed::new(&["x".into()], false));
        let frame = encode(&Frame { log: 7, map, compacted: true, data, completes });
        assert_eq!(frame.unwrap()[..], [1, 7, 2, 0, 1, 0, 1, b'x', 1, 3, 1, 5, 4]);
    }
}
