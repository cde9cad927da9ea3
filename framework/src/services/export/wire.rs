//! The command that carries a part of an export or import to a shard's owner.
//!
//! Its name is reserved, so clients cannot send it. A release that does not know it rejects it
//! without effect. Releases exchange these types in postcard, so their fields must not change.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use duractor_journal::{
    EntityId, EventRecord, NewEvent, Position, Request, RequestId, Seq, ShardId, ShardMap, Tenant,
    Term, Timestamp,
};
use duractor_snapshot::Snapshot;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::{Instant, sleep};

use crate::{
    Command,
    entity::{
        error::AskError,
        system_state::imported::{IMPORT_KEY, creates_work},
        txn_coordinator::Prepared,
    },
    runtime::{dispatch, node_context::NodeContext, wakeups::shard_address},
    support::task::deadline,
};

/// How long a shard has to reply to an export, which includes time for an election.
pub(super) const TIMEOUT: Duration = Duration::from_secs(12);
/// The memory that an item takes besides its bytes and strings, roughly.
const ITEM_OVERHEAD: usize = 128;
/// How long a failing query is repeated while its two nodes may disagree about a split, and how often.
const SPLIT_PATIENCE: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// An encoded [`Query`], addressed to the shard's wakeup index. Its own encoding avoids the checks
/// that the fields of a command get, which would decode every event once more.
#[derive(Command)]
#[command(reply = Bytes, name = "duractor.transfer")]
pub(crate) struct Transfer {
    pub(super) query: Bytes,
}

/// The queries, each with the type of its reply.
#[derive(Serialize, Deserialize)]
pub(super) enum Query {
    /// Like `ScanAt`, without a cut. Only earlier releases send it.
    Scan { filter: Filter, after: Option<EntityId> },
    /// A [`Piece`] of the entity's stream within this range of sequence numbers.
    Read { filter: Filter, entity: EntityId, range: (Seq, Seq) },
    /// An `ImportReport` as JSON.
    Check(Vec<Stream>),
    /// An `ImportReport` as JSON.
    Write(Vec<Stream>),
    /// An `ImportReport` as JSON.
    Wake(Vec<EntityId>),
    /// Like `Scan`, for one tenant.
    ScanTenant { filter: Filter, after: Option<EntityId>, tenant: Tenant },
    /// The shard's [`Mark`]. This and the later queries need cluster level 10.
    Mark,
    /// The number of a new hold of the shard's writes, if one is possible.
    Hold,
    /// The [`Mark`] of the hold with this number, if it has lasted until now.
    Release(Option<u64>),
    /// The first [`Piece`]s of the next entities, and the entity after which to continue.
    ScanAt { filter: Filter, after: Option<EntityId>, tenant: Option<Tenant>, cut: Vec<Mark> },
    /// Like `Read`, up to a cut.
    ReadAt { filter: Filter, entity: EntityId, range: (Seq, Seq), cut: Vec<Mark> },
    /// Whether the coordinator had committed the preparation at the cut.
    WasCommitted { coordinator: EntityId, prepared: Prepared, cut: Vec<Mark> },
}

/// A shard's part of a [cut](super::cut).
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Mark {
    pub(super) position: Position,
    /// The time on the shard's owner.
    pub(super) at: Timestamp,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Filter {
    pub(super) kinds: Vec<String>,
    pub(super) key: Option<String>,
    pub(super) since: Option<Timestamp>,
    pub(super) until: Option<Timestamp>,
}

/// Consecutive exported items of one entity.
#[derive(Serialize, Deserialize)]
pub(super) struct Piece {
    pub(super) entity: EntityId,
    pub(super) items: Vec<Item>,
    /// The range of sequence numbers that has not been read yet.
    pub(super) rest: Option<(Seq, Seq)>,
}

/// An event or snapshot.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Item {
    /// The event's sequence number, or that of the last deleted event that the snapshot replaces.
    pub(super) seq: Seq,
    /// The number of further events that the snapshot includes.
    pub(super) ahead: u64,
    pub(super) at: Timestamp,
    pub(super) version: u16,
    pub(super) bytes: Bytes,
    /// `None` for a snapshot.
    pub(super) event: Option<Details>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Details {
    pub(super) name: Arc<str>,
    pub(super) tags: Vec<String>,
    pub(super) metadata: BTreeMap<String, String>,
    pub(super) request: Option<(RequestId, Bytes)>,
}

/// Imported items of one entity, in order.
#[derive(Serialize, Deserialize)]
pub(super) struct Stream {
    pub(super) entity: EntityId,
    /// The sequence number of the entity's previous line, or 0.
    pub(super) after: Seq,
    pub(super) entries: Vec<Entry>,
}

impl Stream {
    /// Returns whether the items can leave work pending.
    pub(super) fn may_have_work(&self) -> bool {
        let mut events = self.entries.iter().map(|entry| entry.item.event.as_ref());
        events.any(|event| event.is_none_or(|event| creates_work(&event.name)))
    }
}

/// An imported item.
#[derive(Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) line: u64,
    pub(super) item: Item,
    pub(super) given: Given,
}

/// Which of the optional fields a line had. Only those are compared with a stored event.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Given {
    pub(super) seq: bool,
    pub(super) at: bool,
    pub(super) tags: bool,
    pub(super) metadata: bool,
}

impl Item {
    pub(super) fn of_record(record: EventRecord) -> Self {
        let EventRecord { seq, timestamp, request, event, .. } = record;
        let NewEvent { name, schema_version, tags, mut metadata, payload } = event;
        metadata.remove(IMPORT_KEY);
        let request = request.map(|request| (request.id, request.reply));
        let event = Some(Details { name, tags, metadata, request });
        Self { seq, ahead: 0, at: timestamp, version: schema_version, bytes: payload, event }
    }

    pub(super) fn of_snapshot(snapshot: Snapshot, deleted_to: Seq) -> Self {
        let Snapshot { seq, timestamp, schema_version, state, .. } = snapshot;
        let (seq, ahead) = (deleted_to, seq.0.saturating_sub(deleted_to.0));
        Self { seq, ahead, at: timestamp, version: schema_version, bytes: state, event: None }
    }

    /// Returns the event, or `None` for a snapshot.
    pub(super) fn into_record(self, entity: &EntityId) -> Option<EventRecord> {
        let Self { seq, at, version, bytes, event, .. } = self;
        let Details { name, tags, metadata, request } = event?;
        Some(EventRecord {
            entity: entity.clone(),
            seq,
            position: Position::ZERO,
            epoch: Term(0),
            timestamp: at,
            request: request.map(|(id, reply)| Request { id, reply }),
            event: NewEvent { name, schema_version: version, tags, metadata, payload: bytes },
        })
    }

    pub(super) fn to_snapshot(&self, entity: &EntityId) -> Snapshot {
        Snapshot {
            entity: entity.clone(),
            seq: self.seq.plus(self.ahead),
            timestamp: self.at,
            schema_version: self.version,
            state: self.bytes.clone(),
        }
    }

    pub(super) fn size(&self) -> usize {
        let details =
            self.event.as_ref().map_or(0, |Details { tags, metadata, request, .. }| {
                let texts = tags.iter().chain(metadata.keys()).chain(metadata.values());
                texts.map(|text| text.len() + 1).sum::<usize>()
                    + request.as_ref().map_or(0, |(_, reply)| reply.len())
            });
        ITEM_OVERHEAD + self.bytes.len() + details
    }
}

pub(super) fn malformed(reason: impl ToString) -> AskError {
    AskError::malformed::<Transfer>(reason)
}

pub(super) fn encode(value: &impl Serialize) -> Result<Bytes, AskError> {
    postcard::to_allocvec(value).map(Bytes::from).map_err(malformed)
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, AskError> {
    postcard::from_bytes(bytes).map_err(malformed)
}

/// Sends a query to a shard's owner, and repeats it if the owner changes. Returns `None` if the
/// shard was split after `map`, in which case the query may have had an effect.
pub(super) async fn ask(
    shared: &Arc<NodeContext>,
    (shard, map): (ShardId, &ShardMap),
    query: &Query,
    timeout: Duration,
) -> Result<Option<Bytes>, AskError> {
    let index = shard_address(&Tenant::DEFAULT, shard, map)?;
    let command = Transfer { query: encode(query)? };
    let until = deadline(timeout);
    let mut give_up_at = None;
    let error = loop {
        let error = match dispatch::ask(shared, &index, &command, (true, until)).await {
            Ok(reply) => return Ok(Some(reply)),
            Err(error) => error,
        };
        let give_up_at = *give_up_at.get_or_insert_with(|| deadline(SPLIT_PATIENCE).min(until));
        let may_be_split = shared.router.is_some() && shared.status.closed_error().is_none();
        if !(may_be_split && error.is_transient() && Instant::now() + RETRY_DELAY < give_up_at) {
            break error;
        }
        if shared.map.unless_split(shard, map, sleep(RETRY_DELAY)).await.is_none() {
            break error;
        }
    };
    if shared.map.was_split(shard, map) {
        return Ok(None);
    }
    let reason = match error {
        AskError::Timeout { .. } | AskError::Lost { .. } => {
            format!("its owner did not reply within {timeout:?}")
        }
        AskError::NotOwner { .. } => "it has no leader that this node can reach".to_owned(),
        AskError::OutcomeUnknown { reason, .. } => reason,
        error => return Err(error),
    };
    // The caller knows whether the query writes.
    Err(AskError::Unavailable { shard, reason })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::golden_command;

    /// Nodes of different releases exchange these bytes, so they must never change.
    #[test]
    fn wire_format_is_stable() {
        let command = Transfer { query: Bytes::from_static(b"q") };
        golden_command(&[(&command, 1, "duractor.transfer:0171")]);
        let entity = || EntityId::new("k", "1").unwrap();
        let event = Some(Details {
            name: "e".into(),
            tags: vec!["t".into()],
            metadata: [("m".into(), "v".into())].into(),
            request: Some((RequestId::new("r").unwrap(), Bytes::from_static(b"y"))),
        });
        let bytes = Bytes::from_static(b"p");
        let item = Item { seq: Seq(7), ahead: 1, at: Timestamp(8), version: 9, bytes, event };
        let of_item = &b"\x07\x01\x08\x09\x01p\x01\x01e\x01\x01t\x01\x01m\x01v\x01\x01r\x01y"[..];
        let piece =
            Piece { entity: entity(), items: vec![item.clone()], rest: Some((Seq(2), Seq(3))) };
        assert_eq!(encode(&piece).unwrap(), [b"\x01k\x011\x01", of_item, b"\x01\x02\x03"].concat());
        let entries = vec![Entry { line: 5, item, given: Given { at: true, ..Given::default() } }];
        let filter =
            Filter { kinds: vec!["k".into()], until: Some(Timestamp(4)), ..Filter::default() };
        let (after, tenant) = (None, Tenant::new("t").unwrap());
        let of_tenant = Query::ScanTenant { filter: filter.clone(), after, tenant };
        assert_eq!(encode(&of_tenant).unwrap(), &b"\x05\x01\x01k\0\0\x01\x04\0\x01t"[..]);
        let cut = || vec![Mark { position: Position::from_u64(6), at: Timestamp(7) }];
        let of_cuts = [
            Query::Mark,
            Query::Hold,
            Query::Release(Some(5)),
            Query::ScanAt { filter: Filter::default(), after: None, tenant: None, cut: cut() },
            Query::ReadAt {
                filter: Filter::default(),
                entity: entity(),
                range: (Seq(2), Seq(3)),
                cut: cut(),
            },
            Query::WasCommitted { coordinator: entity(), prepared: (entity(), 4), cut: cut() },
        ];
        let expected = [
            &b"\x06\x07\x08\x01\x05"[..],
            b"\x09\0\0\0\0\0\0\x01\x06\x07",
            b"\x0a\0\0\0\0\x01k\x011\x02\x03\x01\x06\x07",
            b"\x0b\x01k\x011\x01k\x011\x04\x01\x06\x07",
        ];
        assert_eq!(encode(&of_cuts).unwrap(), expected.concat());
        let queries = [
            Query::Scan { filter: filter.clone(), after: None },
            Query::Read { filter, entity: entity(), range: (Seq(2), Seq(3)) },
            Query::Check(Vec::new()),
            Query::Wake(vec![entity()]),
            Query::Write(vec![Stream { entity: entity(), after: Seq(6), entries }]),
        ];
        let expected = [
            &b"\0\x01\x01k\0\0\x01\x04\0"[..],
            b"\x01\x01\x01k\0\0\x01\x04\x01k\x011\x02\x03",
            b"\x02\0",
            b"\x04\x01\x01k\x011",
            b"\x03\x01\x01k\x011\x06\x01\x05",
            of_item,
            b"\0\x01\0\0",
        ];
        assert_eq!(encode(&queries).unwrap(), expected.concat());
    }
}
