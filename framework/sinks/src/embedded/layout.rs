//! The keys and values in a read model's file.
//!
//! ```text
//! header       0 0                                       → format · Header
//! row          space · tenant · row id · shard           → StoredRow
//! index entry  space · tenant · key · row id · shard     → length of the row id
//! total        space · tenant · key · shard              → StoredSum
//!
//! row id     = entity kind · entity key · part
//! ```
//! Each table, index and total has a *space*. Spaces and shards are big-endian `u16`s, and values
//! are postcard. Every key ends with the shard that wrote it, so no two workers write the same key.

use duractor::{
    EntityId,
    storage::{Position, ShardId},
};
use serde::{Deserialize, Serialize};

use super::{
    error::{ReadError, Result},
    key,
};

/// The number of a table, an index or a total, from 1.
pub(super) type Space = u16;

pub(super) const HEADER_KEY: &[u8] = &[0, 0];
/// The range of all other keys.
pub(super) const DATA: (&[u8], &[u8]) = (&[0, 1], &[0xff, 0xff]);
/// A file of any other format is rebuilt.
const FORMAT: u8 = 1;

/// The history that a file's positions refer to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Origin {
    pub(super) log_id: u64,
    pub(super) lineage: u64,
    /// The number of shards before any split. Each has one partition of the rows.
    pub(super) shards: u16,
}

/// How far a shard has been projected.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Progress {
    pub(super) position: Position,
    /// Whether the shard has reached the events that existed when its build started.
    pub(super) is_built: bool,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) origin: Origin,
    /// The description of the row types, indexes and totals.
    pub(super) schema: String,
    pub(super) shards: Vec<Progress>,
}

impl Header {
    pub(super) fn encode(&self) -> Result<Vec<u8>> {
        encode(&(FORMAT, self))
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let header: Self = postcard::from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()?;
        (header.shards.len() >= usize::from(header.origin.shards)).then_some(header)
    }
}

/// An index entry or a contribution to a total, which is derived from a row.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Derived {
    pub(super) space: Space,
    pub(super) key: Vec<u8>,
    /// For a total, the amount and the key in postcard.
    pub(super) amount: Option<(i64, Vec<u8>)>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct StoredRow<'a> {
    pub(super) row: &'a [u8],
    /// Sorted, and stored so that a changed index function can be detected.
    pub(super) derived: Vec<Derived>,
}

/// One shard's part of a total.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct StoredSum<'a> {
    pub(super) count: u64,
    pub(super) sum: i128,
    /// The key in postcard.
    pub(super) label: &'a [u8],
}

pub(super) fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>> {
    postcard::to_stdvec(value).map_err(ReadError::invalid)
}

pub(super) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T> {
    postcard::from_bytes(bytes).map_err(|_| malformed())
}

/// Decodes the row in a [`StoredRow`].
pub(super) fn decode_row<'a, R: Deserialize<'a>>(stored: &'a [u8]) -> Result<R> {
    decode(decode::<StoredRow>(stored)?.row)
}

pub(super) fn malformed() -> ReadError {
    ReadError::unavailable("a stored entry cannot be decoded")
}

/// Returns the start of a tenant's keys in a space, followed by `rest`.
pub(super) fn key_of(space: Space, tenant: Option<&str>, rest: &[&[u8]]) -> Vec<u8> {
    let mut key = Vec::with_capacity(64);
    key.extend(space.to_be_bytes());
    key::push(&mut key, tenant.unwrap_or_default().as_bytes());
    rest.iter().for_each(|bytes| key.extend(*bytes));
    key
}

/// Returns the start of the ids of an entity's rows.
pub(super) fn owner(kind: &str, local_key: &str) -> Vec<u8> {
    let mut id = Vec::with_capacity(kind.len() + local_key.len() + 8);
    key::push(&mut id, kind.as_bytes());
    key::push(&mut id, local_key.as_bytes());
    id
}

/// Returns the id of an entity's main row, or of the part with this encoded key.
pub(super) fn row_id(kind: &str, local_key: &str, part: Option<&[u8]>) -> Vec<u8> {
    let mut id = owner(kind, local_key);
    id.push(part.is_some().into());
    part.into_iter().for_each(|part| key::push(&mut id, part));
    id
}

/// Returns the entity that owns a row.
pub(super) fn entity_of(tenant: Option<&str>, mut row_id: &[u8]) -> Result<EntityId> {
    let names = key::take_name(&mut row_id).zip(key::take_name(&mut row_id));
    let (kind, key) = names.ok_or_else(malformed)?;
    let entity = match tenant {
        Some(tenant) => EntityId::in_tenant(tenant, kind, key),
        None => EntityId::new(kind, key),
    };
    entity.map_err(|_| malformed())
}

/// Separates a key from its shard.
pub(super) fn split_shard(key: &[u8]) -> Result<(&[u8], ShardId)> {
    let (rest, shard) = key.split_last_chunk().ok_or_else(malformed)?;
    Ok((rest, ShardId(u16::from_be_bytes(*shard))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let id = row_id("k", "7", Some(&[0, 9]));
        assert_eq!(key_of(2, Some("t"), &[&id]), b"\0\x02t\0\0k\0\x007\0\0\x01\0\x01\x09\0\0");

        let derived = vec![Derived { space: 3, key: vec![4], amount: Some((-1, vec![5])) }];
        let row = encode(&StoredRow { row: b"r", derived }).unwrap();
        assert_eq!(row, b"\x01r\x01\x03\x01\x04\x01\x01\x01\x05");
        let sum = encode(&StoredSum { count: 2, sum: 3, label: b"l" }).unwrap();
        assert_eq!(sum, b"\x02\x06\x01l");

        let header = Header {
            origin: Origin { log_id: 5, lineage: 6, shards: 1 },
            schema: "s".into(),
            shards: vec![Progress { position: Position::from_u64(7), is_built: true }],
        };
        let bytes = b"\x01\x05\x06\x01\x01s\x01\x07\x01";
        assert_eq!(header.encode().unwrap(), bytes);
        assert_eq!(Header::decode(bytes), Some(header));
    }
}
