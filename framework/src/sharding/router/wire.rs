//! Frames on [`Channel::Entities`](duractor_journal::transport::Channel::Entities), in the format
//! of [`frames`](crate::net::framing).
//!
//! A command is sent as its stable name, version and encoded bytes, so that nodes of different
//! releases can communicate. An error is sent as its meaning for the caller, not as its Rust type.

use std::time::Duration;

use bytes::Bytes;
use duractor_journal::{
    Ack, CommitStatus, EntityId, Member, RequestId, Seq, ShardMap, Tenant, Timestamp,
};
use serde::{Deserialize, Serialize, Serializer};

use crate::{
    codec::CodecError,
    entity::{
        error::AskError,
        full_outbox::outbox_in,
        metadata::Metadata,
        system_state::{Origin, inbox::SenderId},
    },
    net::framing::{Rejection, open, pack, short, unpack},
};

const VERSION: u8 = 1;
/// The kind of a frame that has a command's metadata, followed by the command's own kind and
/// fields.
const WITH_METADATA: u8 = 6;
/// The kinds of a frame that has the acknowledgement mode `Leader` or `All`, followed by the
/// command's own kind and fields.
const ACK_LEADER: u8 = 7;
const ACK_ALL: u8 = 8;
/// The kind of a frame that has other frames, each after its length.
const BATCH: u8 = 9;
/// The kind of a frame that has a command's [`Place`], followed by the command's own frame. It and
/// the later kinds need protocol version 7.
const ORDERED: u8 = 10;

/// A message between nodes about commands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Frame<'a> {
    /// A command for an entity.
    Ask(Ask<'a>),
    /// A command that another entity delivers.
    Deliver { ask: Ask<'a>, sender: Sender },
    /// Asks the receiver to preload these entities, given by kind and key. The response is empty
    /// and is sent on completion.
    Ready { id: u64, entities: Vec<(String, String)> },
    /// The result of the request with this id.
    Reply { id: u64, reply: Result<Bytes, Rejection> },
    /// Asks whether the receiver listens for commands. It responds only if it does.
    Probe,
    /// The response to a probe.
    Listening,
    /// Announces that the sender is about to close its links. The response is empty.
    Leaving { id: u64 },
}

/// A command's place among those that one process sends to one entity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Place {
    /// A random number that identifies the process.
    pub(super) sender: u64,
    /// The round, which replaces all lower ones.
    pub(super) round: u64,
    /// The number of tells before the command in this round.
    pub(super) index: u64,
    pub(super) is_tell: bool,
}

/// A command for an entity on the receiving node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ask<'a> {
    pub(super) id: u64,
    pub(super) kind: &'a str,
    pub(super) key: &'a str,
    pub(super) command: &'a str,
    pub(super) version: u16,
    /// The caller's remaining timeout in milliseconds.
    pub(super) timeout_ms: u64,
    pub(super) request_id: Option<&'a str>,
    pub(super) expected_revision: Option<u64>,
    #[serde(serialize_with = "as_bytes")]
    pub(super) payload: &'a [u8],
    /// Encoded in the frame's kind.
    #[serde(skip)]
    pub(super) lease_read: bool,
    /// Encoded in front of the command.
    #[serde(skip)]
    pub(super) metadata: Metadata,
    /// Encoded in front of the metadata.
    #[serde(skip)]
    pub(super) ack: Ack,
    /// Encoded in front of the frame.
    #[serde(skip)]
    pub(super) place: Option<Place>,
}

/// Copies a slice at once. Serde would write each byte as an element.
fn as_bytes<S: Serializer>(bytes: &&[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

/// The entity that delivers a command, and the data that identifies duplicates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sender {
    pub(super) kind: String,
    pub(super) key: String,
    pub(super) number: u64,
    /// When the delivery was created, in milliseconds since the Unix epoch. For a broker's record,
    /// this is the number of the record that it must follow.
    pub(super) since: u64,
    pub(super) wants_reply: bool,
}

/// Error details for a remote caller, beyond what every [`Rejection`] carries. Add new variants at
/// the end; a release that does not know one returns [`AskError::Remote`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ErrorDetail {
    UnknownCommand,
    Busy(u64),
    NodeBusy(u64),
    Timeout,
    Expired,
    RevisionMismatch { expected: u64, actual: u64 },
    Quarantined(String),
    Crashed(String),
    NotOwner { leader: Option<u64> },
    OutcomeUnknown(String),
    Unavailable(String),
    Lost,
    LimitReached { what: String, limit: u64 },
    RequestIdReused { expected: String, found: String },
    UnknownVersion { version: u16, newest: u16 },
    Erased(EntityId),
    RateLimited { retry_after_us: u64 },
    Standby { primary: String, address: Option<String> },
    NotARead,
}

impl ErrorDetail {
    fn of(error: &AskError) -> Option<Self> {
        Some(match error {
            AskError::UnknownCommand { .. } => Self::UnknownCommand,
            AskError::Busy { waiting, .. } => Self::Busy(*waiting as u64),
            AskError::NodeBusy { open } => Self::NodeBusy(*open),
            AskError::Timeout { .. } => Self::Timeout,
            AskError::Expired { .. } => Self::Expired,
            AskError::RevisionMismatch { expected, actual } => {
                Self::RevisionMismatch { expected: expected.0, actual: actual.0 }
            }
            AskError::Quarantined { reason, .. } => Self::Quarantined(short(reason)),
            AskError::Crashed { reason, .. } => Self::Crashed(short(reason)),
            AskError::NotOwner { leader, .. } => {
                Self::NotOwner { leader: leader.map(Member::to_u64) }
            }
            AskError::OutcomeUnknown { reason, .. } => Self::OutcomeUnknown(short(reason)),
            AskError::Unavailable { reason, .. } => Self::Unavailable(short(reason)),
            // These errors concern the node, not the entity, which another node will run soon.
            AskError::ShuttingDown | AskError::NodeFailed { .. } => Self::Unavailable(short(error)),
            AskError::NotARead { .. } => Self::NotARead,
            AskError::Lost { .. } => Self::Lost,
            AskError::RateLimited { retry_after, .. } => {
                Self::RateLimited { retry_after_us: retry_after.as_micros() as u64 }
            }
            AskError::Standby { primary, address } => {
                Self::Standby { primary: short(primary), address: address.as_ref().map(short) }
            }
            AskError::Erased { entity } => Self::Erased(entity.clone()),
            AskError::LimitReached { what, limit, .. } => {
                Self::LimitReached { what: short(what), limit: *limit as u64 }
            }
            AskError::RequestIdReused(CodecError::OtherReply { expected, found }) => {
                Self::RequestIdReused { expected: short(expected), found: short(found) }
            }
            AskError::Codec(CodecError::UnknownVersion { version, newest, .. }) => {
                Self::UnknownVersion { version: *version, newest: *newest }
            }
            // With a request id, the caller's router retries, possibly at the next owner.
            AskError::Aborted { .. } | AskError::Journal(_)
                if error.commit_status() == CommitStatus::Unknown =>
            {
                Self::OutcomeUnknown(short(error))
            }
            _ => return None,
        })
    }
}

impl From<&AskError> for Rejection {
    fn from(error: &AskError) -> Self {
        Rejection::new(error.commit_status(), error.is_transient(), error, ErrorDetail::of(error))
    }
}

impl Rejection {
    /// Converts this into the error for a caller that contacted `node`.
    pub(crate) fn ask_error(
        self,
        node: Member,
        entity: &EntityId,
        command: &str,
        map: &ShardMap,
    ) -> AskError {
        let Some(reason) = self.reason::<ErrorDetail>() else {
            let (effect, is_transient) = (self.effect(), self.is_transient);
            return AskError::Remote { node, error: self.text, effect, may_pass: is_transient };
        };
        let shard = map.of(entity);
        let entity = entity.clone();
        let with_node = |text: String| format!("node {node}: {text}");
        match reason {
            ErrorDetail::UnknownCommand => AskError::unknown_command(entity.kind(), command),
            ErrorDetail::Busy(waiting) => {
                let entity = outbox_in(&self.text).unwrap_or(entity);
                AskError::Busy { entity, waiting: waiting as usize }
            }
            ErrorDetail::NodeBusy(open) => AskError::NodeBusy { open },
            ErrorDetail::Timeout => AskError::Timeout { entity },
            ErrorDetail::Expired => AskError::Expired { entity },
            ErrorDetail::RevisionMismatch { expected, actual } => {
                AskError::RevisionMismatch { expected: Seq(expected), actual: Seq(actual) }
            }
            ErrorDetail::Quarantined(reason) => {
                AskError::Quarantined { entity, reason: reason.into() }
            }
            ErrorDetail::Crashed(reason) => AskError::Crashed { entity, reason },
            ErrorDetail::NotOwner { leader } => {
                AskError::NotOwner { shard, leader: leader.map(Member::from_u64) }
            }
            ErrorDetail::OutcomeUnknown(reason) => {
                AskError::outcome_unknown(shard, with_node(reason))
            }
            ErrorDetail::Unavailable(reason) => AskError::unavailable(shard, with_node(reason)),
            ErrorDetail::NotARead => AskError::NotARead { entity },
            ErrorDetail::Lost => AskError::Lost { entity },
            ErrorDetail::RateLimited { retry_after_us } => AskError::RateLimited {
                tenant: Tenant::of(&entity),
                retry_after: Duration::from_micros(retry_after_us),
            },
            ErrorDetail::Standby { primary, address } => AskError::Standby { primary, address },
            ErrorDetail::Erased(entity) => AskError::Erased { entity },
            ErrorDetail::LimitReached { what, limit } => {
                AskError::LimitReached { entity, what: what.into(), limit: limit as usize }
            }
            ErrorDetail::RequestIdReused { expected, found } => {
                AskError::RequestIdReused(CodecError::OtherReply { expected, found })
            }
            ErrorDetail::UnknownVersion { version, newest } => {
                let name = command.to_owned();
                AskError::Codec(CodecError::UnknownVersion { name, version, newest })
            }
        }
    }
}

impl Ask<'_> {
    /// Encodes a frame of this kind that contains the command.
    fn pack(&self, kind: u8, fields: &impl Serialize) -> Result<Bytes, String> {
        match self.metadata.is_empty() {
            true => self.pack_ack(kind, fields),
            false => self.pack_ack(WITH_METADATA, &(self.metadata.entries(), kind, fields)),
        }
    }

    fn pack_ack(&self, kind: u8, fields: &impl Serialize) -> Result<Bytes, String> {
        match self.ack {
            Ack::Quorum => pack(VERSION, kind, fields),
            Ack::Leader => pack(VERSION, ACK_LEADER, &(kind, fields)),
            Ack::All => pack(VERSION, ACK_ALL, &(kind, fields)),
        }
    }

    /// Returns the target entity and the request id. The error text is intended for the log.
    pub(super) fn target(&self) -> Result<(EntityId, Option<RequestId>), String> {
        let entity =
            EntityId::from_stored(self.kind, self.key).map_err(|error| error.to_string())?;
        let id = self.request_id.map(RequestId::new).transpose();
        Ok((entity, id.map_err(|error| error.to_string())?))
    }
}

impl Sender {
    /// Converts this into a command origin. The error text is intended for the log.
    pub(super) fn origin(self) -> Result<Origin, String> {
        let Self { kind, key, number, since, wants_reply } = self;
        let from = EntityId::from_stored(&kind, &key).map_err(|error| error.to_string())?;
        Ok(match from.into() {
            SenderId::Partition(from) => Origin::Record { from, number, after: since },
            SenderId::Entity(from) => {
                Origin::Delivery { from, number, since: Timestamp(since), wants_reply }
            }
        })
    }

    /// Returns the sender of a delivery or a record.
    pub(super) fn of(origin: &Origin) -> Option<Self> {
        let (from, number, since, wants_reply) = match origin {
            Origin::Delivery { from, number, since, wants_reply } => {
                (from, *number, since.0, *wants_reply)
            }
            Origin::Record { from, number, after } => (from.as_stored(), *number, *after, false),
            _ => return None,
        };
        let (kind, key) = (from.kind().to_owned(), from.key().to_owned());
        Some(Self { kind, key, number, since, wants_reply })
    }
}

impl<'a> Frame<'a> {
    pub(super) fn encode(&self) -> Result<Bytes, String> {
        match self {
            Frame::Ask(ask) => {
                let frame = ask.pack(if ask.lease_read { 4 } else { 1 }, ask)?;
                let Some(place) = &ask.place else { return Ok(frame) };
                Ok([pack(VERSION, ORDERED, place)?, frame].concat().into())
            }
            Frame::Ready { id, entities } => pack(VERSION, 5, &(id, entities)),
            Frame::Reply { id, reply } => pack(VERSION, 2, &(id, reply)),
            Frame::Deliver { ask, sender } => ask.pack(3, &(ask, sender)),
            Frame::Probe => pack(VERSION, 11, &()),
            Frame::Listening => pack(VERSION, 12, &()),
            Frame::Leaving { id } => pack(VERSION, 13, id),
        }
    }

    /// Joins encoded frames, each of which must be shorter than 64 KiB.
    pub(super) fn batch<'b>(frames: impl Iterator<Item = &'b Bytes> + Clone) -> Bytes {
        let mut batch =
            Vec::with_capacity(2 + frames.clone().map(|it| 2 + it.len()).sum::<usize>());
        batch.extend([VERSION, BATCH]);
        for frame in frames {
            batch.extend((frame.len() as u16).to_le_bytes());
            batch.extend_from_slice(frame);
        }
        batch.into()
    }

    /// Decodes a frame, or each frame of a batch up to the first error, whose text is for the log.
    pub(super) fn decode_each(frame: &'a [u8], mut each: impl FnMut(Result<Self, String>)) {
        let [VERSION, BATCH, frames @ ..] = frame else { return each(Self::decode(frame)) };
        let mut frames = frames;
        while !frames.is_empty() {
            let split = frames.split_first_chunk().and_then(|(length, rest)| {
                rest.split_at_checked(u16::from_le_bytes(*length).into())
            });
            let Some((frame, rest)) = split else { return each(Err("truncated batch".into())) };
            let decoded = Self::decode(frame);
            frames = if decoded.is_ok() { rest } else { &[] };
            each(decoded);
        }
    }

    /// Decodes a frame. The error text is intended for the log.
    pub(super) fn decode(frame: &'a [u8]) -> Result<Self, String> {
        let [VERSION, ORDERED, fields @ ..] = frame else { return Self::with_ack(frame) };
        let (place, frame) =
            postcard::take_from_bytes(fields).map_err(|error| error.to_string())?;
        match Self::with_ack(frame)? {
            Frame::Ask(ask) => Ok(Frame::Ask(Ask { place: Some(place), ..ask })),
            _ => Err("only a caller's command can be ordered".to_owned()),
        }
    }

    fn with_ack(frame: &'a [u8]) -> Result<Self, String> {
        let (ack, what, fields) = match open(VERSION, frame)? {
            (ACK_LEADER, [what, fields @ ..]) => (Ack::Leader, *what, fields),
            (ACK_ALL, [what, fields @ ..]) => (Ack::All, *what, fields),
            (what, fields) => return Self::with_metadata(what, fields),
        };
        match Self::with_metadata(what, fields)? {
            Frame::Ask(ask) => Ok(Frame::Ask(Ask { ack, ..ask })),
            _ => Err(format!("frame kind {what} cannot have an acknowledgement mode")),
        }
    }

    fn with_metadata(what: u8, fields: &'a [u8]) -> Result<Self, String> {
        if what != WITH_METADATA {
            return Self::of_kind(what, fields);
        }
        let ((entries, what), fields) =
            postcard::take_from_bytes(fields).map_err(|error| error.to_string())?;
        let mut frame = Self::of_kind(what, fields)?;
        let (Frame::Ask(ask) | Frame::Deliver { ask, .. }) = &mut frame else {
            return Err(format!("frame kind {what} cannot have metadata"));
        };
        ask.metadata = Metadata::received(entries);
        Ok(frame)
    }

    fn of_kind(what: u8, fields: &'a [u8]) -> Result<Self, String> {
        match what {
            1 => unpack(fields).map(Frame::Ask),
            2 => unpack(fields).map(|(id, reply)| Frame::Reply { id, reply }),
            3 => unpack(fields).map(|(ask, sender)| Frame::Deliver { ask, sender }),
            4 => unpack(fields).map(|ask| Frame::Ask(Ask { lease_read: true, ..ask })),
            5 => unpack(fields).map(|(id, entities)| Frame::Ready { id, entities }),
            11 => unpack(fields).map(|()| Frame::Probe),
            12 => unpack(fields).map(|()| Frame::Listening),
            13 => unpack(fields).map(|id| Frame::Leaving { id }),
            what => Err(format!("unknown frame kind {what}")),
        }
    }
}

/// Fuzz target: any frame that decodes must survive a round trip.
#[cfg(feature = "fuzzing")]
pub(crate) fn any_bytes(data: &[u8]) {
    Frame::decode_each(data, |frame| frame.into_iter().for_each(any_frame));
}

#[cfg(feature = "fuzzing")]
fn any_frame(frame: Frame<'_>) {
    let bytes = frame.encode().expect("a decoded frame can be encoded");
    assert_eq!(Frame::decode(&bytes).as_ref(), Ok(&frame));
    match frame {
        Frame::Ask(ask) => drop(ask.target()),
        Frame::Deliver { ask, sender } => drop((ask.target(), sender.origin())),
        Frame::Ready { .. } | Frame::Reply { reply: Ok(_), .. } => {}
        Frame::Probe | Frame::Listening | Frame::Leaving { .. } => {}
        Frame::Reply { reply: Err(rejection), .. } => {
            let entity = EntityId::new("order", "17").expect("a valid id");
            let error = rejection.ask_error(Member::new(2, 1), &entity, "Pay", &12.into());
            // The error may be relayed to a further caller.
            let relayed =
                Rejection::from(&error).ask_error(Member::new(3, 1), &entity, "Pay", &12.into());
            assert_eq!(
                relayed.commit_status(),
                error.commit_status(),
                "{error:?} became {relayed:?}"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use duractor_journal::{JournalError, ShardId};

    use super::*;
    use crate::sharding::router::retry::{Next, RetryState};

    fn ask() -> Ask<'static> {
        Ask {
            id: 7,
            kind: "order",
            key: "17",
            command: "Pay",
            version: 1,
            timeout_ms: 5000,
            request_id: Some("r"),
            expected_revision: None,
            payload: b"\x2a",
            lease_read: false,
            metadata: Metadata::new(),
            ack: Ack::Quorum,
            place: None,
        }
    }

    const SHARD: ShardId = ShardId(0);

    fn order() -> EntityId {
        EntityId::new("order", "17").unwrap()
    }

    fn received_from(node: u32, rejection: Rejection) -> AskError {
        rejection.ask_error(Member::new(node, 1), &order(), "Pay", &12.into())
    }

    /// Returns an error as the caller on another node receives it.
    fn transmitted(error: &AskError) -> AskError {
        received_from(2, error.into())
    }

    #[test]
    fn acknowledgement_mode_precedes_the_frame() {
        let metadata = Metadata::new().with("k", "v").unwrap();
        for plain in [ask(), Ask { metadata, ..ask() }] {
            let bytes = Frame::Ask(plain.clone()).encode().unwrap();
            for (ack, prefix) in [(Ack::Leader, b"\x01\x07"), (Ack::All, b"\x01\x08")] {
                let frame = Frame::Ask(Ask { ack, ..plain.clone() });
                let expected = [prefix, &bytes[1..]].concat();
                assert_eq!(frame.encode().unwrap(), expected);
                assert_eq!(Frame::decode(&expected), Ok(frame));
            }
        }
        assert!(Frame::decode(b"\x01\x07").is_err());
        assert!(Frame::decode(b"\x01\x07\x02\x07\x00\x01\x02").is_err());
    }

    /// Nodes of different releases exchange these frames, so the bytes must never change.
    #[test]
    fn frame_encodings_are_stable() {
        let leader = Some(Member::new(2, 1));
        let not_owner = AskError::NotOwner { shard: ShardId(3), leader };
        let other = Rejection::new(CommitStatus::Unknown, false, "?", None::<ErrorDetail>);
        let sender = Sender {
            kind: "order".into(),
            key: "18".into(),
            number: 3,
            since: 300,
            wants_reply: true,
        };
        let entities = vec![("order".into(), "17".into())];
        let limit =
            AskError::LimitReached { entity: order(), what: "stashed commands".into(), limit: 4 };
        let full = AskError::Journal(JournalError::DiskFull { message: "f".into() });
        // Messages are only displayed, so their wording is not part of the protocol.
        let worded = |error: &AskError, text: &str| {
            let mut rejection = Rejection::from(error);
            text.clone_into(&mut rejection.text);
            Frame::Reply { id: 7, reply: Err(rejection) }
        };
        let tagged = Ask { metadata: Metadata::new().with("k", "v").unwrap(), ..ask() };
        let place = Some(Place { sender: 300, round: 2, index: 3, is_tell: true });
        let frames: [(Frame, &[u8]); 15] = [
            (
                Frame::Ask(Ask { place, ..ask() }),
                b"\x01\x0a\xac\x02\x02\x03\x01\
                  \x01\x01\x07\x05order\x0217\x03Pay\x01\x88\x27\x01\x01r\x00\x01\x2a",
            ),
            (Frame::Probe, b"\x01\x0b"),
            (Frame::Listening, b"\x01\x0c"),
            (Frame::Leaving { id: 7 }, b"\x01\x0d\x07"),
            (
                Frame::Ask(tagged.clone()),
                b"\x01\x06\x01\x01k\x01v\x01\x07\x05order\x0217\x03Pay\x01\x88\x27\x01\x01r\x00\x01\x2a",
            ),
            (
                Frame::Deliver { ask: tagged, sender: sender.clone() },
                b"\x01\x06\x01\x01k\x01v\x03\x07\x05order\x0217\x03Pay\x01\x88\x27\x01\x01r\x00\x01\x2a\
                  \x05order\x0218\x03\xac\x02\x01",
            ),
            (
                worded(&limit, "order/17 refused the command: more than 4 stashed commands"),
                b"\x01\x02\x07\x01\x00\x00\x3aorder/17 refused the command: \
                  more than 4 stashed commands\x13\x0c\x10stashed commands\x04",
            ),
            (
                worded(&full, "the disk is full: f"),
                b"\x01\x02\x07\x01\x00\x01\x13the disk is full: f\x00",
            ),
            (
                Frame::Ask(Ask { lease_read: true, ..ask() }),
                b"\x01\x04\x07\x05order\x0217\x03Pay\x01\x88\x27\x01\x01r\x00\x01\x2a",
            ),
            (Frame::Ready { id: 7, entities }, b"\x01\x05\x07\x01\x05order\x0217"),
            (
                Frame::Deliver { ask: ask(), sender },
                b"\x01\x03\x07\x05order\x0217\x03Pay\x01\x88\x27\x01\x01r\x00\x01\x2a\x05order\x0218\x03\xac\x02\x01",
            ),
            (
                Frame::Ask(ask()),
                b"\x01\x01\x07\x05order\x0217\x03Pay\x01\x88\x27\x01\x01r\x00\x01\x2a",
            ),
            (
                Frame::Reply { id: 7, reply: Ok(Bytes::from_static(b"\x02")) },
                b"\x01\x02\x07\x00\x01\x02",
            ),
            (
                worded(&not_owner, "this node does not own shard 3; 2.1 does"),
                b"\x01\x02\x07\x01\x00\x01\x28this node does not own shard 3; 2.1 does\
                  \x07\x08\x01\x81\x80\x80\x80\x20",
            ),
            (Frame::Reply { id: 7, reply: Err(other) }, b"\x01\x02\x07\x01\x01\x00\x01?\x00"),
        ];
        for (frame, bytes) in frames {
            assert_eq!(frame.encode().as_deref(), Ok(bytes), "{frame:?}");
            assert_eq!(Frame::decode(bytes), Ok(frame));
        }
    }

    #[test]
    fn malformed_frames_are_rejected() {
        for bytes in
            [&b""[..], b"\x01", b"\x02\x01\x07", b"\x01\x09", b"\x01\x02\x07\x00\x01\x02\x03"]
        {
            assert!(Frame::decode(bytes).is_err(), "{bytes:?}");
        }
        for bad in [Ask { kind: "a/b", ..ask() }, Ask { request_id: Some(""), ..ask() }] {
            assert!(bad.target().is_err(), "{bad:?}");
        }
    }

    /// However an error is encoded, it must never claim that nothing happened if something may
    /// have, and it must not change whether a retry can help.
    #[test]
    fn remote_errors_keep_commit_status_and_transience() {
        let reason = || String::from("r");
        let errors = [
            AskError::Busy { entity: order(), waiting: 3 },
            AskError::NodeBusy { open: 4 },
            AskError::Timeout { entity: order() },
            AskError::Expired { entity: order() },
            AskError::RevisionMismatch { expected: Seq(1), actual: Seq(2) },
            AskError::Quarantined { entity: order(), reason: "r".into() },
            AskError::Crashed { entity: order(), reason: reason() },
            AskError::NotOwner { shard: SHARD, leader: None },
            AskError::OutcomeUnknown { shard: SHARD, reason: reason() },
            AskError::Unavailable { shard: SHARD, reason: reason() },
            AskError::ShuttingDown,
            AskError::NodeFailed { cause: "r".into() },
            AskError::Lost { entity: order() },
            AskError::LimitReached { entity: order(), what: "timers".into(), limit: 4 },
            AskError::Forgotten { entity: order() },
            AskError::Codec(CodecError::UnknownVersion {
                name: "Pay".into(),
                version: 2,
                newest: 1,
            }),
            AskError::Journal(JournalError::Closed),
            AskError::Journal(JournalError::DiskFull { message: reason() }),
            AskError::Journal(JournalError::InvalidBatch { entity: order(), reason: reason() }),
            AskError::Journal(JournalError::corrupt("file", 3, "w")),
            AskError::Journal(JournalError::FailedUnderWay { cause: reason() }),
            AskError::Aborted { cause: reason(), effect: CommitStatus::Unknown },
            AskError::Aborted { cause: reason(), effect: CommitStatus::None },
        ];
        for error in errors {
            let received = transmitted(&error);
            let case = format!("{error:?} became {received:?}");
            assert_eq!(received.commit_status(), error.commit_status(), "{case}");
            assert_eq!(received.is_transient(), error.is_transient(), "{case}");
            // The same must hold if a third node relays the error.
            let further = received_from(3, Rejection::from(&received));
            let case = format!("{received:?} became {further:?}");
            assert_eq!(further.is_transient(), error.is_transient(), "{case}");
        }
    }

    #[test]
    fn remote_limit_error_keeps_its_variant() {
        let limit = AskError::LimitReached { entity: order(), what: "timers".into(), limit: 4 };
        let received = transmitted(&limit);
        assert!(matches!(received, AskError::LimitReached { limit: 4, .. }), "{received:?}");
        assert_eq!(received.to_string(), limit.to_string());
    }

    /// A remote command with a request ID is retried after an error whose outcome is unknown.
    #[test]
    fn remote_unknown_outcome_is_retried() {
        let cause = || String::from("r");
        let errors = [
            AskError::Aborted { cause: cause(), effect: CommitStatus::Unknown },
            AskError::Journal(JournalError::FailedUnderWay { cause: cause() }),
            AskError::Lost { entity: order() },
        ];
        for error in errors {
            let received = transmitted(&error);
            let next = RetryState::new(SHARD, true).failed(Some(Member::new(2, 1)), received);
            assert!(matches!(next, Next::Again { .. }), "{error:?}: {next:?}");
        }
    }

    /// A full disk on the receiver's node is reported as temporary unavailability, not as a
    /// rejection.
    #[test]
    fn delivery_error_distinguishes_transient_failures() {
        let relayed = |error: AskError| transmitted(&error.into_delivery(SHARD));
        let full = || JournalError::DiskFull { message: "f".into() };
        let behind = AskError::Aborted { cause: full().to_string(), effect: CommitStatus::None };
        for error in [AskError::Journal(full()), behind] {
            let error = relayed(error);
            assert!(matches!(error, AskError::Unavailable { .. }), "{error}");
        }
        let (entity, reason) = (order(), "r".to_owned());
        let error = relayed(AskError::Journal(JournalError::InvalidBatch { entity, reason }));
        assert!(matches!(error, AskError::Remote { .. }), "{error}");
    }

    /// A newer release may send error details that this one does not know.
    #[test]
    fn unknown_error_detail_falls_back_to_remote_error() {
        let newer: [(&[u8], CommitStatus, bool); 2] = [
            (b"\x01\x02\x07\x01\x01\x00\x03new\x02\x63\x2a", CommitStatus::Unknown, false),
            (b"\x01\x02\x07\x01\x00\x01\x03new\x02\x63\x2a", CommitStatus::None, true),
        ];
        for (frame, effect, is_transient) in newer {
            let Ok(Frame::Reply { id: 7, reply: Err(rejection) }) = Frame::decode(frame) else {
                panic!("{frame:?}")
            };
            let received = received_from(2, rejection);
            assert!(
                matches!(&received, AskError::Remote { error, .. } if error == "new"),
                "{received}"
            );
            assert_eq!((received.commit_status(), received.is_transient()), (effect, is_transient));
        }
    }

    #[test]
    fn a_batch_has_golden_bytes_and_cannot_nest() {
        fn decoded(bytes: &[u8]) -> Vec<Option<Frame<'_>>> {
            let mut frames = Vec::new();
            Frame::decode_each(bytes, |frame| frames.push(frame.ok()));
            frames
        }
        let frames = [7, 8].map(|id| Frame::Reply { id, reply: Ok(Bytes::new()) });
        let batch = Frame::batch(frames.each_ref().map(|it| it.encode().unwrap()).iter());
        assert_eq!(batch, &b"\x01\x09\x05\0\x01\x02\x07\0\0\x05\0\x01\x02\x08\0\0"[..]);
        assert_eq!(decoded(&batch), frames.clone().map(Some));
        assert_eq!(decoded(&batch[..batch.len() - 1]), [Some(frames[0].clone()), None]);
        assert_eq!(decoded(&Frame::batch([batch.clone(), batch].iter())), [None]);
    }
}
