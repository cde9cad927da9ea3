//! Encoding of frame payloads: event batches, deletions, and the record that links the batches of
//! an atomic append.
//!
//! ```text
//! batch   = entity first_seq count timestamp has_request [request_id reply] event*
//! event   = name schema_version extras [tag_count tag* entry_count (key value)*] payload
//! delete  = entity to
//! skip    = entity to
//! together = batch_count
//! entity  = kind key
//! ```
//! Numbers are LEB128 varints, and strings and byte strings are length-prefixed. `has_request` and
//! `extras` are one byte each, 0 or 1. The writer epoch is the frame's term, and record positions
//! are derived from the frame's position.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;

use super::frame::{HEADER_BYTES, Header};
use crate::{
    id::{EntityId, Position, Seq, Timestamp, hash_of},
    record::{AppendBatch, EventRecord, NewEvent, Request, RequestId},
};

/// The name of the placeholder event that follows a skip.
pub(crate) const SKIPPED: &str = "duractor.skipped";

/// Appends an unsigned LEB128 number.
pub(crate) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Appends a length-prefixed byte string.
pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Appends an entity's kind and key.
pub(crate) fn put_entity(out: &mut Vec<u8>, entity: &EntityId) {
    put_bytes(out, entity.kind().as_bytes());
    put_bytes(out, entity.key().as_bytes());
}

/// A decoder for the output of the `put_` functions. Its methods return `None` for malformed input
/// and never panic.
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    pub(crate) fn remaining(&self) -> usize {
        self.rest.len()
    }

    pub(crate) fn byte(&mut self) -> Option<u8> {
        let (first, rest) = self.rest.split_first()?;
        self.rest = rest;
        Some(*first)
    }

    pub(crate) fn varint(&mut self) -> Option<u64> {
        let mut value = 0u64;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7f);
            if shift == 63 && bits > 1 {
                return None;
            }
            value |= bits << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }

    /// Reads an entry index, rejecting any that is too large to form a position.
    pub(crate) fn index(&mut self) -> Option<u64> {
        self.varint().filter(|index| *index <= Position::MAX_INDEX)
    }

    pub(crate) fn bytes(&mut self) -> Option<&'a [u8]> {
        let len = usize::try_from(self.varint()?).ok()?;
        let (bytes, rest) = self.rest.split_at_checked(len)?;
        self.rest = rest;
        Some(bytes)
    }

    pub(crate) fn text(&mut self) -> Option<&'a str> {
        std::str::from_utf8(self.bytes()?).ok()
    }

    pub(crate) fn name(&mut self) -> Option<Name<'a>> {
        Some(Name { kind: self.bytes()?, key: self.bytes()? })
    }

    pub(crate) fn entity(&mut self) -> Option<EntityId> {
        self.name()?.to_id()
    }

    /// Moves past an event without allocating. Passes each of its tags to `tag`, and returns its
    /// name.
    pub(crate) fn skip_event(&mut self, mut tag: impl FnMut(&'a [u8])) -> Option<&'a [u8]> {
        let name = self.bytes()?;
        self.varint()?;
        if self.byte()? == 1 {
            for _ in 0..self.varint()? {
                tag(self.bytes()?);
            }
            for _ in 0..self.varint()?.checked_mul(2)? {
                self.bytes()?;
            }
        }
        self.bytes().map(|_| name)
    }
}

/// Encodes a batch as a frame, with space reserved for the header.
pub(crate) fn encode_batch(batch: &AppendBatch) -> Vec<u8> {
    let payloads: usize = batch.events.iter().map(|e| e.payload.len() + e.name.len() + 16).sum();
    let request = batch.request.as_ref().map_or(0, |it| it.id.stored().len() + it.reply.len());
    let start = HEADER_BYTES + 32 + batch.entity.kind().len() + batch.entity.key().len();
    let mut out = Vec::with_capacity(start + request + payloads);
    out.resize(HEADER_BYTES, 0);
    put_entity(&mut out, &batch.entity);
    put_varint(&mut out, batch.expected_seq.next().0);
    put_varint(&mut out, batch.events.len() as u64);
    put_varint(&mut out, batch.timestamp.0);
    out.push(u8::from(batch.request.is_some()));
    if let Some(request) = &batch.request {
        put_bytes(&mut out, request.id.stored().as_bytes());
        put_bytes(&mut out, &request.reply);
    }
    for event in &batch.events {
        put_event(&mut out, event);
    }
    out
}

fn put_event(out: &mut Vec<u8>, event: &NewEvent) {
    put_bytes(out, event.name.as_bytes());
    put_varint(out, u64::from(event.schema_version));
    let extras = !event.tags.is_empty() || !event.metadata.is_empty();
    out.push(u8::from(extras));
    if extras {
        put_varint(out, event.tags.len() as u64);
        for tag in &event.tags {
            put_bytes(out, tag.as_bytes());
        }
        put_varint(out, event.metadata.len() as u64);
        for (key, value) in &event.metadata {
            put_bytes(out, key.as_bytes());
            put_bytes(out, value.as_bytes());
        }
    }
    put_bytes(out, &event.payload);
}

/// Encodes a deletion as a frame, with space reserved for the header.
pub(crate) fn encode_delete(entity: &EntityId, to: Seq) -> Vec<u8> {
    let mut out = vec![0; HEADER_BYTES];
    put_entity(&mut out, entity);
    put_varint(&mut out, to.0);
    out
}

/// Encodes the frame that makes the next `count` batches atomic, with space reserved for the
/// header.
pub(crate) fn encode_together(count: usize) -> Vec<u8> {
    let mut out = vec![0; HEADER_BYTES];
    put_varint(&mut out, count as u64);
    out
}

/// Decodes the number of batches in an atomic append, which is at least one.
pub(crate) fn decode_together(payload: &[u8]) -> Option<usize> {
    let mut reader = Reader::new(payload);
    let count = usize::try_from(reader.varint()?).ok()?;
    (reader.remaining() == 0 && count > 0).then_some(count)
}

/// Decodes a deletion's entity and its inclusive upper sequence number.
pub(crate) fn decode_delete(payload: &[u8]) -> Option<(Name<'_>, Seq)> {
    let mut reader = Reader::new(payload);
    let name = reader.name()?;
    let to = Seq(reader.varint()?);
    (reader.remaining() == 0).then_some((name, to))
}

/// An entity id borrowed from a payload, which can be compared and looked up without allocating.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Name<'a> {
    kind: &'a [u8],
    key: &'a [u8],
}

impl<'a> Name<'a> {
    pub(crate) fn of(entity: &'a EntityId) -> Self {
        Self { kind: entity.kind().as_bytes(), key: entity.key().as_bytes() }
    }

    /// Like [`EntityId::hash64`]. Returns `None` if the kind or key is too long.
    pub(crate) fn hash64(&self) -> Option<u64> {
        hash_of(self.kind, self.key)
    }

    pub(crate) fn is_of(&self, entity: &EntityId) -> bool {
        entity.key().as_bytes() == self.key && entity.kind().as_bytes() == self.kind
    }

    /// Converts the name to an id, or returns `None` if it is not valid.
    pub(crate) fn to_id(self) -> Option<EntityId> {
        EntityId::from_stored(str::from_utf8(self.kind).ok()?, str::from_utf8(self.key).ok()?).ok()
    }
}

/// A batch's entity and sequence number range, without its events.
pub(crate) struct BatchHead {
    pub entity: EntityId,
    pub first_seq: Seq,
    pub count: u64,
}

/// Like [`BatchHead`], with the entity borrowed from the payload.
pub(crate) struct BatchName<'a> {
    pub name: Name<'a>,
    pub first_seq: Seq,
    pub count: u64,
}

/// Returns the event count that a batch's payload declares.
pub(crate) fn batch_count(payload: &[u8]) -> Option<u32> {
    let mut reader = Reader::new(payload);
    reader.bytes()?;
    reader.bytes()?;
    reader.varint()?;
    let count = u32::try_from(reader.varint()?).ok()?;
    (count > 0 && count as usize <= Position::MAX_RECORDS_PER_ENTRY).then_some(count)
}

/// Decodes the head of a batch's payload.
pub(crate) fn decode_batch_head(payload: &[u8]) -> Option<BatchHead> {
    let BatchName { name, first_seq, count } = decode_batch_name(payload)?;
    Some(BatchHead { entity: name.to_id()?, first_seq, count })
}

/// Decodes the head of a batch's payload without allocating.
pub(crate) fn decode_batch_name(payload: &[u8]) -> Option<BatchName<'_>> {
    let mut reader = Reader::new(payload);
    let head = BatchName {
        name: reader.name()?,
        first_seq: Seq(reader.varint()?),
        count: reader.varint()?,
    };
    (head.count > 0 && head.count <= Position::MAX_RECORDS_PER_ENTRY as u64).then_some(head)
}

/// Decodes the request id of a batch's payload, if it has one.
pub(crate) fn decode_request(payload: &[u8]) -> Option<RequestId> {
    let mut reader = Reader::new(payload);
    reader.name()?;
    for _ in 0..3 {
        reader.varint()?;
    }
    match reader.byte()? {
        1 => RequestId::new(reader.text()?).ok(),
        _ => None,
    }
}

/// A batch decoder that reuses the last entity id and event name, because streams repeat them.
pub(crate) struct Decoder {
    /// The expected or last seen entity, which avoids allocating an id for each batch.
    entity: Option<EntityId>,
    name: Arc<str>,
}

impl Decoder {
    pub(crate) fn new(entity: Option<EntityId>) -> Self {
        Self { entity, name: Arc::from("") }
    }

    /// Decodes a batch and appends the records selected by `wanted` to `out`. Returns `None` if it
    /// is malformed.
    ///
    /// `frame` is the frame's payload, as a slice of a larger buffer that the records' payloads
    /// continue to share.
    pub(crate) fn batch(
        &mut self,
        header: &Header,
        frame: &Bytes,
        mut wanted: impl FnMut(Seq) -> bool,
        out: &mut Vec<EventRecord>,
    ) -> Option<()> {
        let mut reader = Reader::new(frame);
        let (kind, key) = (reader.text()?, reader.text()?);
        let entity = match &self.entity {
            Some(entity) if entity.key() == key && entity.kind() == kind => entity.clone(),
            _ => self.entity.insert(EntityId::from_stored(kind, key).ok()?).clone(),
        };
        let first_seq = reader.varint()?;
        let count = reader.varint()?;
        let timestamp = Timestamp(reader.varint()?);
        let mut request = match reader.byte()? {
            0 => None,
            1 => Some(Request {
                id: RequestId::new(reader.text()?).ok()?,
                reply: frame.slice_ref(reader.bytes()?),
            }),
            _ => return None,
        };
        for i in 0..count {
            let seq = Seq(first_seq.checked_add(i)?);
            let offset = u16::try_from(u64::from(header.position.offset()) + i).ok()?;
            if wanted(seq) {
                let event = self.event(&mut reader, frame)?;
                out.push(EventRecord {
                    entity: entity.clone(),
                    seq,
                    position: Position::new(header.position.index(), offset),
                    epoch: header.term,
                    timestamp,
                    request: if i + 1 == count { request.take() } else { None },
                    event,
                });
            } else {
                reader.skip_event(|_| ())?;
            }
        }
        (reader.remaining() == 0).then_some(())
    }

    fn event(&mut self, reader: &mut Reader<'_>, frame: &Bytes) -> Option<NewEvent> {
        let name = reader.text()?;
        if *self.name != *name {
            self.name = name.into();
        }
        let schema_version = u16::try_from(reader.varint()?).ok()?;
        let mut tags = Vec::new();
        let mut metadata = BTreeMap::new();
        match reader.byte()? {
            0 => {}
            1 => {
                for _ in 0..reader.varint()? {
                    tags.push(reader.text()?.to_owned());
                }
                for _ in 0..reader.varint()? {
                    let key = reader.text()?.to_owned();
                    metadata.insert(key, reader.text()?.to_owned());
                }
            }
            _ => return None,
        }
        let payload = frame.slice_ref(reader.bytes()?);
        Some(NewEvent { name: self.name.clone(), schema_version, tags, metadata, payload })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{id::Term, log::format::frame::Kind};

    fn header() -> Header {
        Header { position: Position::new(5, 2), term: Term(3), ..Header::new(Kind::Batch, 0) }
    }

    fn sample() -> AppendBatch {
        let mut tagged = NewEvent::new("line-added", 2, &b"\x01\x02"[..]);
        tagged.tags = vec!["eu".into()];
        tagged.metadata = BTreeMap::from([("trace".into(), "7".into())]);
        AppendBatch {
            entity: EntityId::new("order", "日本").expect("valid"),
            epoch: Term(3),
            expected_seq: Seq(300),
            timestamp: Timestamp(1_700_000_000_000),
            request: Some(Request {
                id: RequestId::new("req").expect("valid"),
                reply: Bytes::from_static(b"ok"),
            }),
            events: vec![NewEvent::new("placed", 1, &b""[..]), tagged],
        }
    }

    fn decode(payload: Vec<u8>) -> Option<Vec<EventRecord>> {
        let mut out = Vec::new();
        Decoder::new(None).batch(&header(), &Bytes::from(payload), |_| true, &mut out)?;
        Some(out)
    }

    #[test]
    fn batch_round_trips() {
        let batch = sample();
        let records = decode(encode_batch(&batch)[HEADER_BYTES..].to_vec()).expect("well-formed");
        assert_eq!(records.len(), 2);
        for (i, record) in records.iter().enumerate() {
            assert_eq!(record.entity, batch.entity);
            assert_eq!(record.seq, Seq(301 + i as u64));
            assert_eq!(record.position, Position::new(5, 2 + i as u16));
            assert_eq!((record.epoch, record.timestamp), (Term(3), batch.timestamp));
            assert_eq!(record.event, batch.events[i]);
        }
        assert_eq!((&records[0].request, &records[1].request), (&None, &batch.request));
    }

    /// These bytes are on users' disks. Never change the expected value.
    #[test]
    fn batch_matches_golden_bytes() {
        let hex = data_encoding::HEXLOWER.encode(&encode_batch(&sample())[HEADER_BYTES..]);
        assert_eq!(
            hex,
            "056f7264657206e697a5e69cacad020280d095ffbc310103726571026f6b\
             06706c616365640100000a6c696e652d6164646564020101026575010574\
             72616365013702 0102"
                .replace(' ', "")
        );
    }

    proptest! {
        #[test]
        fn malformed_payloads_are_rejected_without_panic(
            cut in 0usize..100, at in 0usize..100, to in any::<u8>(),
        ) {
            let whole = encode_batch(&sample())[HEADER_BYTES..].to_vec();
            prop_assert!(decode(whole[..cut.min(whole.len() - 1)].to_vec()).is_none());
            let mut changed = whole.clone();
            changed[at % whole.len()] = to;
            let _ = decode(changed);
        }

        #[test]
        fn varints_round_trip(value in any::<u64>()) {
            let mut out = Vec::new();
            put_varint(&mut out, value);
            let mut reader = Reader::new(&out);
            prop_assert_eq!(reader.varint(), Some(value));
            prop_assert_eq!(reader.remaining(), 0);
        }
    }
}
