//! The encoding of events and entity ids in rows.

use std::collections::BTreeMap;

use duractor_journal::{
    EntityId, EventRecord, NewEvent, Position, Request, RequestId, Seq, Term, Timestamp,
    erasure::Erasure,
};
use tokio_postgres::Row;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::database::Failure;

/// The columns that [`record`] reads.
pub(crate) const COLUMNS: &str =
    "kind, key, position, seq, timestamp_ms, checksum, header, payload";

/// An event's name, schema version, epoch, tags, metadata and request, encoded with postcard. They
/// are not `text` columns, which could not hold U+0000.
type Header<'a> =
    (&'a str, u16, Term, Vec<String>, BTreeMap<String, String>, Option<(RequestId, &'a [u8])>);

/// Returns a record's header and checksum.
pub(crate) fn encode(record: &EventRecord) -> Result<(Vec<u8>, i64), Failure> {
    let EventRecord { entity, position, seq, timestamp, epoch, request, event } = record;
    let request = request.as_ref().map(|it| (&it.id, &it.reply));
    let header = (&event.name, event.schema_version, epoch, &event.tags, &event.metadata, request);
    let header = postcard::to_stdvec(&header).map_err(|it| Failure::Unavailable(it.to_string()))?;
    let sum = checksum(entity, [position.to_u64(), seq.0, timestamp.0], &[&header, &event.payload]);
    Ok((header, sum))
}

/// Verifies and decodes a row that starts with [`COLUMNS`].
pub(crate) fn record(row: &Row) -> Result<EventRecord, Failure> {
    let entity = entity(row)?;
    let numbers @ [position, seq, timestamp] = [number(row, 2)?, number(row, 3)?, number(row, 4)?];
    let (sum, header, payload): (i64, &[u8], Vec<u8>) =
        (row.try_get(5)?, row.try_get(6)?, row.try_get(7)?);
    let verified = (sum == checksum(&entity, numbers, &[header, &payload])).then_some(header);
    let Some((name, version, epoch, tags, metadata, request)) =
        verified.and_then(|header| postcard::from_bytes::<Header<'_>>(header).ok())
    else {
        return Err(Failure::Invalid(format!(
            "event {seq} of {entity} does not match its checksum"
        )));
    };
    Ok(EventRecord {
        entity,
        seq: Seq(seq),
        position: Position::from_u64(position),
        epoch,
        timestamp: Timestamp(timestamp),
        request: request.map(|(id, reply)| Request { id, reply: reply.to_vec().into() }),
        event: NewEvent { tags, metadata, ..NewEvent::new(name, version, payload) },
    })
}

/// Decodes a row that starts with a kind and a key.
pub(crate) fn entity(row: &Row) -> Result<EntityId, Failure> {
    EntityId::from_stored(row.try_get(0)?, row.try_get(1)?)
        .map_err(|it| Failure::Invalid(it.to_string()))
}

/// Reads a `bigint` column.
pub(crate) fn number(row: &Row, column: usize) -> Result<u64, Failure> {
    Ok(row.try_get::<_, i64>(column)? as u64)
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

pub(crate) fn checksum(entity: &EntityId, numbers: [u64; 3], parts: &[&[u8]]) -> i64 {
    let first = xxh3_64_with_seed(numbers.map(u64::to_le_bytes).as_flattened(), entity.hash64());
    parts.iter().fold(first, |sum, part| xxh3_64_with_seed(part, sum)) as i64
}
