//! The encoding of events and entity ids in rows, and the checksums of rows.

use std::collections::BTreeMap;

use duractor_journal::{
    EntityId, EventRecord, NewEvent, Position, Request, RequestId, Term, erasure::Erasure,
};
use duractor_snapshot::Snapshot;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::database::{EventRow, Failure, SnapshotRow};

/// The size limit of a header, which exceeds the highest value of `log.max_batch_bytes`.
const MAX_HEADER_BYTES: usize = 64 << 20;

/// An event's name, schema version, epoch, tags, metadata and request, encoded with postcard. They
/// are not `text` columns, which could not hold U+0000.
type Header<'a> =
    (&'a str, u16, Term, Vec<String>, BTreeMap<String, String>, Option<(RequestId, &'a [u8])>);

pub(crate) fn encode(record: EventRecord) -> Result<EventRow, Failure> {
    let EventRecord { entity, position, seq, timestamp, epoch, request, event } = record;
    let request = request.as_ref().map(|it| (&it.id, &it.reply));
    let header = (&event.name, event.schema_version, epoch, &event.tags, &event.metadata, request);
    let header = postcard::to_stdvec(&header).map_err(|it| Failure::Unavailable(it.to_string()))?;
    let payload = event.payload;
    let row = EventRow { entity, position, seq, timestamp, checksum: 0, header, payload };
    Ok(EventRow { checksum: checksum_of(&row), ..row })
}

/// Verifies and decodes a row.
pub(crate) fn decode(row: EventRow) -> Result<EventRecord, Failure> {
    let invalid = |what| Failure::Invalid(format!("event {} of {} {what}", row.seq, row.entity));
    if row.header.len() > MAX_HEADER_BYTES {
        return Err(invalid("has an oversized header"));
    }
    if row.checksum != checksum_of(&row) {
        return Err(invalid("does not match its checksum"));
    }
    let (name, version, epoch, tags, metadata, request) =
        postcard::from_bytes::<Header<'_>>(&row.header).map_err(|_| invalid("is malformed"))?;
    Ok(EventRecord {
        request: request.map(|(id, reply)| Request { id, reply: reply.to_vec().into() }),
        event: NewEvent { tags, metadata, ..NewEvent::new(name, version, row.payload) },
        entity: row.entity,
        seq: row.seq,
        position: row.position,
        epoch,
        timestamp: row.timestamp,
    })
}

/// Returns an entity's key in the table `entities`. Digests are ordered like entity hashes.
pub(crate) fn digest(entity: &EntityId) -> Vec<u8> {
    Erasure::of(entity, 1).digest.to_vec()
}

/// Returns the last position of a shard's commit.
pub(crate) fn end_of(index: u64) -> Position {
    if index == 0 {
        Position::ZERO
    } else {
        Position::new(index.min(Position::MAX_INDEX), u16::MAX)
    }
}

pub(crate) fn checksum_of(row: &EventRow) -> i64 {
    let numbers = [row.position.to_u64(), row.seq.0, row.timestamp.0];
    checksum(&row.entity, numbers, &[&row.header, &row.payload])
}

pub(crate) fn checksum_of_snapshot(row: &SnapshotRow) -> i64 {
    let Snapshot { entity, seq, timestamp, state, .. } = &row.snapshot;
    checksum(entity, [seq.0, timestamp.0, row.version() as u64], &[state])
}

fn checksum(entity: &EntityId, numbers: [u64; 3], parts: &[&[u8]]) -> i64 {
    let first = xxh3_64_with_seed(numbers.map(u64::to_le_bytes).as_flattened(), entity.hash64());
    parts.iter().fold(first, |sum, part| xxh3_64_with_seed(part, sum)) as i64
}
