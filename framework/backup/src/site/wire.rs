//! The requests between sites, and to the owners of a site's shards.
//!
//! A message is a version byte and a value in the postcard format. Add new variants at the end.
//! Each variant names the type of its reply, which is sent as a `Result` of its encoding. Every
//! release ignores bytes after a message, so a message can gain a [`Trailing`] field.

use std::time::Duration;

use bytes::Bytes;
use duractor::{
    EntityId, Seq, Timestamp,
    erasure::Erasure,
    site::{
        SiteRole,
        internal::{PrimaryTerm, SystemChanges},
    },
    storage::{Position, ShardId, ShardMap},
};
use duractor_journal::id::MAX_SHARDS;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::DeserializeOwned};

use super::{
    error::{Result, rejected},
    history::Cut,
    status::Promotion,
};
use crate::{
    capture::reader::Task,
    format::{data::Data, manifest::Receipt},
};

const VERSION: u8 = 1;
/// The largest ratio that LZ4 can reach.
const MAX_COMPRESSION: usize = 256;
/// The size limits of another site's request, and of any message or its decompressed changes. A
/// reply can have a snapshot of up to 64 MiB from each of several shards.
const MAX_REQUEST_BYTES: usize = 2 << 20;
const MAX_MESSAGE_BYTES: usize = 1 << 30;

fn check_size(size: usize, limit: usize, unit: &str) -> Result<()> {
    match size <= limit {
        true => Ok(()),
        false => Err(rejected(format!("a site's message has {size} {unit}; the limit is {limit}"))),
    }
}

pub(super) fn encode(value: &impl Serialize) -> Result<Bytes> {
    Ok(postcard::to_io(value, vec![VERSION]).map_err(rejected)?.into())
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    check_size(bytes.len(), MAX_MESSAGE_BYTES, "bytes")?;
    let value = bytes.strip_prefix(&[VERSION]).and_then(|rest| postcard::from_bytes(rest).ok());
    value.ok_or_else(|| rejected("a site's message is malformed, or from a later release"))
}

pub(super) fn decode_reply<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    decode(&decode::<Result<Bytes>>(bytes)??)
}

/// An optional value at the very end of a message. Its encoding must not be empty. It is absent if
/// the sender, or a node on the way, runs a release without it.
pub(super) struct Trailing<T>(pub(super) Option<T>);

impl<T: Serialize> Serialize for Trailing<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.0 {
            Some(value) => value.serialize(serializer),
            None => serializer.serialize_unit(),
        }
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Trailing<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(T::deserialize(deserializer).ok()))
    }
}

/// A request from another site.
#[derive(Serialize, Deserialize)]
pub(super) struct PeerMessage {
    /// The name that the sender expects this site to have.
    pub(super) to: String,
    /// The sender's history, which is empty before it has a role.
    pub(super) history: Vec<PrimaryTerm>,
    pub(super) request: PeerRequest,
    pub(super) extra: Trailing<Extra>,
}

impl PeerMessage {
    /// Decodes a message, and checks its limits.
    pub(super) fn parse(bytes: &[u8]) -> Result<Self> {
        check_size(bytes.len(), MAX_REQUEST_BYTES, "bytes")?;
        let message: Self = decode(bytes)?;
        let shards = match &message.request {
            PeerRequest::Pull { cursor, tasks, .. } => cursor.positions.len().max(tasks.len()),
            PeerRequest::Merge { cursor, .. } => cursor.positions.len(),
            PeerRequest::Scan { through, .. } => through.len(),
            PeerRequest::Changed { since, through, tasks } => {
                since.len().max(through.len()).max(tasks.len())
            }
            PeerRequest::Yield { term, cut, .. } => term.start.len().max(cut.positions.len()),
            _ => 0,
        };
        check_size(shards, MAX_SHARDS.into(), "shards").map(|()| message)
    }
}

#[derive(Serialize, Deserialize)]
pub(super) enum Extra {
    /// With a pull or a merge: the receipt for what the sender has received.
    Receipt(Receipt),
    /// With a hello without a history: the sender, whose history is unrelated to the receiver's.
    Rival(Hello),
    /// With a hello: the sites that read from the receiver, the last one directly. The receiver
    /// replies with an error unless its own sources lead to a primary.
    Chain(Vec<String>),
}

/// What a source says about the changes that it sends.
#[derive(Serialize, Deserialize)]
pub(super) struct Origin {
    pub(super) is_encrypted: bool,
    /// The receipt for a new cut.
    pub(super) receipt: Option<Receipt>,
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
    /// `Option<String>`: why the site may still have one of these entities, each with its kind.
    Erase(Vec<(Erasure, String)>),
}

/// A request to a shard's owner. The first two go to shard 0.
#[derive(Serialize, Deserialize)]
pub(super) enum OwnerRequest {
    /// The reply to the message.
    Peer(PeerMessage),
    Operator(Operation),
    /// `Option<EntityId>`: a shared entity if the shard has any, preferably an application's.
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
    /// [`Unmerged`], if the flag is set. Otherwise `()`, or the error of any entity.
    Merge(Bytes, Trailing<bool>),
    /// `Option<String>`: why the nodes may still have one of the entities.
    Unpurged {
        erasures: Vec<(Erasure, String)>,
        commit: bool,
    },
    /// `Option<String>`: why the inbox may still have one of them. It goes to shard 0.
    UnpurgedInbox(Vec<Erasure>),
    /// `Seq`: the last frame that was applied. It goes to shard 0, from nodes without a replica.
    Applied,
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
    /// The lineage that the site's last promotion began, also before a restore, or 0. A primary
    /// also tells a site with an unrelated history its age.
    pub(super) standing: Trailing<(u64, Trailing<Age>)>,
}

/// What ranks unrelated primaries after their promotions. A value is `None` if it is unknown.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Age {
    /// Whether the site has an entity of the application.
    pub(super) has_data: Option<bool>,
    /// When the cluster was created or restored.
    pub(super) created: Option<Timestamp>,
}

/// The entities that may lack some of their events, and the error of one of them.
pub(super) type Unmerged = Trailing<(Vec<EntityId>, String)>;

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
    pub(super) origin: Trailing<Origin>,
}

/// Changes of a source. A standby stores them in this form.
#[derive(Serialize, Deserialize)]
pub(super) struct Frame {
    /// Identifies the source's log.
    pub(super) log: u64,
    pub(super) map: ShardMap,
    /// Whether snapshots or erasures stand in for some events. They may be newer than the cut, so
    /// only a later cut is complete.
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
        let limit = self.bytes.len().saturating_mul(MAX_COMPRESSION).min(MAX_MESSAGE_BYTES);
        check_size(size, limit, "decompressed bytes")?;
        let plain = lz4_flex::decompress(&self.bytes, size);
        Ok(Data::from_plain(&plain.map_err(rejected)?)?)
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct MergePage {
    pub(super) cursor: Cursor,
    pub(super) data: Packed,
    pub(super) is_last: bool,
    pub(super) origin: Trailing<Origin>,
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
    use super::*;

    #[test]
    fn version_1_is_stable() {
        let positions = vec![Position::from_u64(5)];
        let cursor = Cursor { log: Some(7), positions: positions.clone() };
        let budget = Budget { max_bytes: 9, compress: true };
        let request = PeerRequest::Pull { cursor, tasks: Vec::new(), budget };
        let extra = Trailing(None);
        let message = encode(&PeerMessage { to: "a".into(), history: Vec::new(), request, extra });
        assert_eq!(message.unwrap()[..], [1, 1, b'a', 0, 2, 1, 7, 1, 5, 0, 9, 1]);
        let completes = Some(Cut { lineage: 3, positions, time: Timestamp(4) });
        let (map, data) = (ShardMap::new(2), Packed::new(&["x".into()], false));
        let frame = encode(&Frame { log: 7, map, compacted: true, data, completes });
        assert_eq!(frame.unwrap()[..], [1, 7, 2, 0, 1, 0, 1, b'x', 1, 3, 1, 5, 4]);
    }

    #[test]
    fn trailing_fields_are_optional_in_both_directions() {
        let extra = Trailing(Some(Extra::Receipt(Receipt { session: 8, seq: Seq(9) })));
        let request = PeerRequest::Hello;
        let message = PeerMessage { to: "a".into(), history: Vec::new(), request, extra };
        let bytes = encode(&message).unwrap();
        assert_eq!(bytes[..], [1, 1, b'a', 0, 0, 0, 8, 9]);
        let (to, ..): (String, Vec<PrimaryTerm>, PeerRequest) = decode(&bytes).unwrap();
        assert_eq!(to, "a");
        assert!(PeerMessage::parse(&bytes).unwrap().extra.0.is_some());
        assert!(PeerMessage::parse(&bytes[..5]).unwrap().extra.0.is_none());

        let chain = encode(&Extra::Chain(vec!["b".into()])).unwrap();
        assert_eq!(chain[..], [1, 2, 1, 1, b'b']);
        let unknown = [&bytes[..5], &[99, 1, 1, b'b']].concat();
        assert!(PeerMessage::parse(&unknown).unwrap().extra.0.is_none());

        let origin = Origin { is_encrypted: true, receipt: None };
        assert_eq!(encode(&Trailing(Some(origin))).unwrap()[..], [1, 1, 0]);
        let standing = |bytes: &[u8]| decode::<Hello>(bytes).unwrap().standing.0;
        assert!(standing(&[1, 0, 0]).is_none());
        assert!(matches!(standing(&[1, 0, 0, 7]), Some((7, Trailing(None)))));
        let age = standing(&[1, 0, 0, 7, 1, 0, 1, 9]).unwrap().1.0.unwrap();
        assert_eq!((age.has_data, age.created), (Some(false), Some(Timestamp(9))));

        let merge = |flag| encode(&OwnerRequest::Merge("x".into(), Trailing(flag))).unwrap();
        assert_eq!(merge(None)[..], [1, 9, 1, b'x']);
        assert_eq!(merge(Some(true))[..], [1, 9, 1, b'x', 1]);
        assert!(decode::<Unmerged>(&encode(&()).unwrap()).unwrap().0.is_none());
    }

    #[test]
    fn oversized_messages_are_rejected() {
        let scan = |to: String, shards| {
            let through = vec![Position::ZERO; shards];
            let request = PeerRequest::Scan { from: (ShardId(0), None), through };
            let message = PeerMessage { to, history: Vec::new(), request, extra: Trailing(None) };
            PeerMessage::parse(&encode(&message).unwrap()).map(drop)
        };
        assert_eq!(scan("a".into(), 1024), Ok(()));
        let bomb = Packed { original: Some(usize::MAX), bytes: vec![0; 8].into() };
        let large = "a".repeat(MAX_REQUEST_BYTES);
        for result in [scan("a".into(), 1025), scan(large, 1), bomb.unpack().map(drop)] {
            assert!(result.unwrap_err().to_string().contains("the limit is"));
        }
    }
}
