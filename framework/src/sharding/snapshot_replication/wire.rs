//! Frames on [`Channel::Snapshots`](duractor_journal::transport::Channel::Snapshots), in the format
//! of [`frames`](crate::net::framing).

use bytes::Bytes;
use duractor_journal::{EntityId, Seq, ShardId, Timestamp};
use duractor_snapshot::Snapshot;
use serde::{Deserialize, Serialize};

use crate::net::framing::{open, pack, unpack};

const VERSION: u8 = 1;

/// A message between nodes about snapshots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Frame {
    /// Asks the receiver to save this snapshot and retain the newest `keep` of its entity.
    Save { id: u64, keep: u32, snapshot: Snapshot },
    /// The snapshot is durable. `oldest` is the entity's oldest retained snapshot.
    Saved { id: u64, oldest: Seq },
    /// Asks for a snapshot at `least` or later.
    Fetch { id: u64, entity: EntityId, least: Seq },
    /// The newest matching snapshot, if any.
    Fetched { id: u64, snapshot: Option<Snapshot> },
    /// Asks the receiver to fetch all required snapshots of a shard that it is missing.
    Complete { id: u64, shard: ShardId },
    /// The backfill has finished, or failed for the given reason.
    Completed { id: u64, problem: Option<String> },
}

#[derive(Serialize, Deserialize)]
struct Image {
    entity: EntityId,
    seq: Seq,
    timestamp: Timestamp,
    schema_version: u16,
    state: Bytes,
}

impl From<&Snapshot> for Image {
    fn from(snapshot: &Snapshot) -> Self {
        let Snapshot { entity, seq, timestamp, schema_version, state } = snapshot.clone();
        Self { entity, seq, timestamp, schema_version, state }
    }
}

impl From<Image> for Snapshot {
    fn from(Image { entity, seq, timestamp, schema_version, state }: Image) -> Self {
        Self { entity, seq, timestamp, schema_version, state }
    }
}

impl Frame {
    pub(super) fn encode(&self) -> Result<Bytes, String> {
        match self {
            Self::Save { id, keep, snapshot } => {
                pack(VERSION, 1, &(id, keep, Image::from(snapshot)))
            }
            Self::Saved { id, oldest } => pack(VERSION, 2, &(id, oldest)),
            Self::Fetch { id, entity, least } => pack(VERSION, 3, &(id, entity, least)),
            Self::Fetched { id, snapshot } => {
                pack(VERSION, 4, &(id, snapshot.as_ref().map(Image::from)))
            }
            Self::Complete { id, shard } => pack(VERSION, 5, &(id, shard)),
            Self::Completed { id, problem } => pack(VERSION, 6, &(id, problem)),
        }
    }

    /// Decodes a frame. The error text is intended for the log.
    pub(super) fn decode(frame: &[u8]) -> Result<Self, String> {
        let (what, fields) = open(VERSION, frame)?;
        match what {
            1 => unpack(fields).map(|(id, keep, image): (_, _, Image)| Self::Save {
                id,
                keep,
                snapshot: image.into(),
            }),
            2 => unpack(fields).map(|(id, oldest)| Self::Saved { id, oldest }),
            3 => unpack(fields).map(|(id, entity, least)| Self::Fetch { id, entity, least }),
            4 => unpack(fields).map(|(id, image): (_, Option<Image>)| Self::Fetched {
                id,
                snapshot: image.map(Snapshot::from),
            }),
            5 => unpack(fields).map(|(id, shard)| Self::Complete { id, shard }),
            6 => unpack(fields).map(|(id, problem)| Self::Completed { id, problem }),
            what => Err(format!("unknown frame kind {what}")),
        }
    }
}

/// Fuzz target: any frame that decodes must survive a round trip.
#[cfg(feature = "fuzzing")]
pub(crate) fn any_bytes(data: &[u8]) {
    if let Ok(frame) = Frame::decode(data) {
        let again = frame.encode().and_then(|bytes| Frame::decode(&bytes));
        assert_eq!(again, Ok(frame));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot() -> Snapshot {
        Snapshot {
            entity: EntityId::new("order", "17").unwrap(),
            seq: Seq(300),
            timestamp: Timestamp(5),
            schema_version: 2,
            state: Bytes::from_static(b"state"),
        }
    }

    /// Nodes of different releases exchange these frames, so the bytes must never change.
    #[test]
    fn frame_encodings_are_stable() {
        let (id, entity) = (7, snapshot().entity);
        let image = b"\x05order\x0217\xac\x02\x05\x02\x05state";
        let problem = Some("no".to_owned());
        let save = [b"\x01\x01\x07\x02".as_slice(), image].concat();
        let fetched = [b"\x01\x04\x07\x01".as_slice(), image].concat();
        let frames: [(Frame, &[u8]); 8] = [
            (Frame::Save { id, keep: 2, snapshot: snapshot() }, &save),
            (Frame::Saved { id, oldest: Seq(300) }, b"\x01\x02\x07\xac\x02"),
            (Frame::Fetch { id, entity, least: Seq(9) }, b"\x01\x03\x07\x05order\x0217\x09"),
            (Frame::Fetched { id, snapshot: Some(snapshot()) }, &fetched),
            (Frame::Fetched { id, snapshot: None }, b"\x01\x04\x07\x00"),
            (Frame::Complete { id, shard: ShardId(300) }, b"\x01\x05\x07\xac\x02"),
            (Frame::Completed { id, problem: None }, b"\x01\x06\x07\x00"),
            (Frame::Completed { id, problem }, b"\x01\x06\x07\x01\x02no"),
        ];
        for (frame, bytes) in frames {
            assert_eq!(frame.encode().unwrap(), bytes, "{frame:?}");
            assert_eq!(Frame::decode(bytes).unwrap(), frame);
            for end in 0..bytes.len() {
                assert!(Frame::decode(&bytes[..end]).is_err(), "{frame:?} truncated at {end}");
            }
            let longer = [bytes, b"\0"].concat();
            assert!(Frame::decode(&longer).is_err());
        }
        assert!(Frame::decode(b"\x02\x02\x07\x01").unwrap_err().contains("protocol version 2"));
        assert!(Frame::decode(b"\x01\x09\x07\x01").unwrap_err().contains("kind 9"));
    }
}
