//! The commands that carry a query to a shard's owner, addressed to the shard's wakeup index.
//!
//! A release that does not know them rejects them without effect. Requests are JSON, and replies
//! are postcard, so add variants only at the end and do not change fields.

use std::collections::BTreeMap;

use bytes::Bytes;
use duractor_journal::{
    EntityId, EventRecord, NewEvent, Position, RequestId, Seq, Term, Timestamp,
    follow::{Filter, Page},
};
use serde::{Deserialize, Serialize};

use crate::{
    Command,
    codec::json::Json,
    runtime::actor::past::{AsOf, NoState},
};

/// A request from a node.
#[derive(Command)]
#[command(reply = Reply, name = "duractor.query")]
pub(crate) struct NodeRead {
    pub(crate) request: Json<Request>,
}

/// A request from a client, which must not see the framework's own entities and events.
#[derive(Command)]
#[command(reply = Reply, name = "duractor.client-query")]
pub(crate) struct ClientRead {
    pub(crate) request: Json<Request>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Request {
    /// Replies with [`Body::End`].
    End,
    /// Replies with the next page of the log. If nothing is committed for a while, the page ends
    /// where it began.
    Page {
        filter: Filter,
        after: Position,
        /// How long the owner may hold a page without records.
        #[serde(default)]
        patience_ms: u64,
        /// The size at which the page should end, if that is below the owner's.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        bytes: Option<usize>,
    },
    /// Replies with the next page of [stored states](super::states).
    States { filter: Filter, after: Position },
    /// Replies with [`Body::Extended`].
    Superseded { filter: Filter, end: Position },
    /// Replies with a page of the entity's next records, which is empty if there are no more.
    History {
        entity: EntityId,
        from: Seq,
        /// Whether to skip the records from before the entity's latest deletion.
        #[serde(default)]
        skips_earlier_lives: bool,
    },
    /// Replies with [`Body::State`].
    State { entity: EntityId, point: AsOf },
    /// Replies with [`Body::Gap`]. A release that does not know this replies with an error.
    Gap { filter: Filter, after: Position },
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Reply {
    /// The number of the owner's lineage.
    pub(super) lineage: u64,
    pub(super) body: Body,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Body {
    End(End),
    Page(Vec<Record>, Position),
    /// The position up to which a reader must continue, if it may have missed a state.
    Extended(Option<Position>),
    State(Result<StateImage, NoState>),
    /// Whether selected events after the position may have been deleted.
    Gap(bool),
}

/// The end of a shard.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct End {
    /// Covers everything that was acknowledged when the request arrived.
    pub(super) acknowledged: Position,
    /// Also covers everything that any replica had applied by then.
    pub(super) committed: Position,
}

/// A state in the format of a snapshot.
#[derive(Serialize, Deserialize)]
pub(crate) struct StateImage {
    pub(crate) revision: Seq,
    pub(crate) is_deleted: bool,
    pub(crate) version: u16,
    pub(crate) image: Bytes,
}

/// An [`EventRecord`] without its epoch and the stored reply.
#[derive(Serialize, Deserialize)]
pub(crate) struct Record {
    entity: EntityId,
    seq: Seq,
    position: Position,
    timestamp: Timestamp,
    request_id: Option<RequestId>,
    name: String,
    version: u16,
    tags: Vec<String>,
    metadata: BTreeMap<String, String>,
    payload: Bytes,
}

impl Record {
    pub(crate) fn name(&self) -> &str {
        &self.name
    }
}

/// Returns the approximate size of a record in a reply.
pub(super) fn size(record: &EventRecord) -> usize {
    let NewEvent { name, tags, metadata, payload, .. } = &record.event;
    let texts = tags.iter().chain(metadata.keys()).chain(metadata.values());
    64 + record.entity.key().len()
        + name.len()
        + payload.len()
        + texts.map(|text| text.len() + 1).sum::<usize>()
}

/// Copies a record's bytes out of the larger buffer that they may be part of, and returns the
/// memory that the record then takes.
pub(crate) fn detach(record: &mut EventRecord) -> usize {
    let copy = |bytes: &mut Bytes| *bytes = Bytes::copy_from_slice(bytes);
    copy(&mut record.event.payload);
    let reply = record.request.iter_mut().map(|it| (copy(&mut it.reply), 64 + it.reply.len()).1);
    // A map's first node has room for eleven entries.
    let metadata = if record.event.metadata.is_empty() { 0 } else { 24 * size_of::<String>() };
    reply.sum::<usize>() + metadata + size_of::<EventRecord>() + size(record)
}

impl From<EventRecord> for Record {
    fn from(record: EventRecord) -> Self {
        let EventRecord { entity, seq, position, timestamp, request, event, .. } = record;
        let NewEvent { name, schema_version: version, tags, metadata, payload } = event;
        let request_id = request.map(|request| request.id);
        let name = name.to_string();
        Self {
            entity,
            seq,
            position,
            timestamp,
            request_id,
            name,
            version,
            tags,
            metadata,
            payload,
        }
    }
}

impl From<Record> for EventRecord {
    fn from(record: Record) -> Self {
        let Record { entity, seq, position, timestamp, request_id, tags, metadata, .. } = record;
        let request = request_id.map(|id| duractor_journal::Request { id, reply: Bytes::new() });
        let event = NewEvent::new(record.name, record.version, record.payload);
        let event = NewEvent { tags, metadata, ..event };
        Self { entity, seq, position, epoch: Term(0), timestamp, request, event }
    }
}

impl From<Page> for Body {
    fn from(page: Page) -> Self {
        Self::Page(page.records.into_iter().map(Record::from).collect(), page.through)
    }
}

impl Body {
    pub(super) fn into_page(self) -> Option<Page> {
        let Self::Page(records, through) = self else { return None };
        Some(Page { records: records.into_iter().map(EventRecord::from).collect(), through })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Other releases rely on these bytes. Never change the expected values.
    #[test]
    fn wire_format_is_stable() {
        assert_eq!(NodeRead::NAME, "duractor.query");
        assert_eq!(ClientRead::NAME, "duractor.client-query");
        let requests = concat!(
            r#"["end",{"page":{"filter":{"kinds":["k"]},"after":1}},"#,
            r#"{"states":{"filter":{},"after":2}},{"superseded":{"filter":{},"end":3}},"#,
            r#"{"history":{"entity":["k","1"],"from":4}},"#,
            r#"{"state":{"entity":["k","1"],"point":{"seq":5}}},"#,
            r#"{"state":{"entity":["k","1"],"point":{"time":6}}}]"#,
        );
        assert_eq!(serde_json::from_str::<Vec<Request>>(requests).unwrap().len(), 7);

        serde_json::from_str::<Request>(r#"{"gap":{"filter":{},"after":7}}"#).unwrap();
        let patient = serde_json::from_str(r#"{"page":{"filter":{},"after":8,"patience_ms":9}}"#);
        assert!(matches!(patient, Ok(Request::Page { patience_ms: 9, .. })));

        let (at, bytes) = (Position::from_u64, Bytes::from_static(b"p"));
        let record = Record {
            entity: EntityId::new("k", "1").unwrap(),
            seq: Seq(2),
            position: at(3),
            timestamp: Timestamp(4),
            request_id: RequestId::new("r").ok(),
            name: "e".into(),
            version: 5,
            tags: vec!["t".into()],
            metadata: [("m".into(), "v".into())].into(),
            payload: bytes.clone(),
        };
        let image = StateImage { revision: Seq(1), is_deleted: false, version: 2, image: bytes };
        let page =
            b"\x09\x01\x01\x01k\x011\x02\x03\x04\x01\x01r\x01e\x05\x01\x01t\x01\x01m\x01v\x01p\x06";
        for (body, golden) in [
            (Body::End(End { acknowledged: at(1), committed: at(2) }), &b"\x09\x00\x01\x02"[..]),
            (Body::Page(vec![record], at(6)), &page[..]),
            (Body::Extended(Some(at(7))), b"\x09\x02\x01\x07"),
            (Body::Gap(true), b"\x09\x04\x01"),
            (Body::State(Ok(image)), b"\x09\x03\x00\x01\x00\x02\x01p"),
            (Body::State(Err(NoState::Deleted(Seq(8)))), b"\x09\x03\x01\x00\x08"),
            (Body::State(Err(NoState::Unreadable("x".into()))), b"\x09\x03\x01\x01\x01x"),
        ] {
            let reply = Reply { lineage: 9, body };
            assert_eq!(postcard::to_extend(&reply, Vec::new()).unwrap(), golden);
        }
    }
}
