//! Identifiers for entities, shards and positions in a log.
//!
//! Every number is a newtype. Sequence numbers, positions and terms are all `u64`, and confusing
//! them could lose data.
//!
//! # An entity's stream
//!
//! A *sequence number* (`Seq`) identifies an event within its entity's stream. The first event is
//! 1, there are no gaps, and the numbers of deleted events are never reused. An event is
//! *speculative* once the entity has applied it, *accepted* once it is submitted to the journal,
//! and *committed* once it is durable. Events up to `deleted_to` are deleted.
//!
//! ```text
//! deleted_to ≤ oldest kept snapshot ≤ snapshot seq ≤ committed seq ≤ accepted seq ≤ speculative seq
//!              └──── if events are deleted after snapshots ────┘
//! ```
//!
//! - Events are deleted only after the snapshot that replaces them is durable. If that snapshot is
//!   later lost, the entity is quarantined rather than recovered from the remaining events.
//! - A batch takes effect only if its `expected_seq` equals the entity's newest event when the log
//!   entry is applied. This rejects a second writer, or an incarnation that has missed events.
//! - If an accepted batch is rejected, all batches after it fail too, and the accepted number falls
//!   back to the committed one, which never decreases.
//!
//! The committed number is stored in `Batch` frames and `deleted_to` in `Delete` frames, and each
//! file's index has both for every entity. This pair is the entity's `Head`. The snapshots' numbers
//! are in the snapshot store. The accepted and speculative numbers exist only in memory, and differ
//! only while the entity handles a command or a batch waits for the wakeup index.
//!
//! # A shard's commit order
//!
//! A *position* (`Position`) identifies a record within its shard's commit order. It packs a Raft
//! log index (48 bits) and an offset within that entry (16 bits), so it has gaps.
//! Readers see a position once it is applied. Entries up to *purged* have left the Raft log, but
//! their events remain in sealed files.
//!
//! A node writes under a *writer epoch*. Applying its claim of a shard sets the current epoch to
//! the greater of the Raft term and the previous epoch plus one. In a restored lineage (see
//! `docs/design/backups.md`), terms start at the lineage's number, and log indexes at 65,536 times
//! that.
//!
//! ```text
//! tail cursor ≤ last batch ≤ applied ≤ committed ≤ last log id of the leader
//! purged ≤ applied ≤ durable ≤ last log id                      on one replica
//! position of a frame < position of the next frame in the same shard
//! epoch of a node     ≤ current epoch; if it is less, the node's writes are rejected
//! ```
//!
//! A frame's header has its position and its writer epoch. `Entry` frames store log indexes and
//! Raft terms, and `Vote` frames the current term. *Applied* is stored in `Applied` frames, which
//! are written with later group commits, and *purged* in `Group` frames and the rows of sealed
//! files. These markers and rows also carry the current epoch. *Durable* and *committed* exist only
//! in memory. A tail cursor is in its reader's memory or, for a projection, in the read model or an
//! entity of the shard.

use std::{
    fmt,
    str::FromStr,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Maximum length of an entity kind, in UTF-8 bytes.
pub const MAX_KIND_BYTES: usize = 64;
/// Maximum length of an entity key, in UTF-8 bytes.
pub const MAX_KEY_BYTES: usize = 255;
/// Maximum length of a tenant's name, in bytes.
pub const MAX_TENANT_BYTES: usize = 64;
/// Maximum number of shards in a cluster.
pub const MAX_SHARDS: u16 = 1024;
/// Default number of shards in a log that is opened directly, and in a database. A node has fewer.
pub const DEFAULT_SHARDS: u16 = 12;

/// Separates the tenant from the rest of a stored key. No other key can contain it.
pub(crate) const TENANT_SEPARATOR: char = '\x1f';

/// The name of the default tenant, which no stored key contains.
pub(crate) const DEFAULT_TENANT: &str = "default";

/// Seed of [`EntityId::hash64`]. Changing it would move every entity to another shard.
const HASH_SEED: u64 = 0x6475_7261_6374_6f72; // "duractor"

/// The reason that a string is not a valid entity kind or key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidId {
    /// The kind or key is empty.
    #[error("an entity's {part} must not be empty")]
    Empty {
        /// `"kind"` or `"key"`.
        part: &'static str,
    },
    /// The kind or key is longer than its limit.
    #[error("an entity's {part} has {bytes} bytes, but the limit is {limit}")]
    TooLong {
        /// `"kind"` or `"key"`.
        part: &'static str,
        /// The length in bytes.
        bytes: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The kind or key contains a control character, or the kind contains `/`, which is the
    /// separator in `kind/key`.
    #[error("an entity's {part} must not contain the character {character:?}")]
    Character {
        /// `"kind"` or `"key"`.
        part: &'static str,
        /// The first invalid character.
        character: char,
    },
}

/// Computes [`EntityId::hash64`]. Returns `None` if the kind or key exceeds its length limit.
pub(crate) fn hash_of(kind: &[u8], key: &[u8]) -> Option<u64> {
    let mut bytes = [0u8; 1 + MAX_KIND_BYTES + MAX_KEY_BYTES];
    if kind.len() > MAX_KIND_BYTES || key.len() > MAX_KEY_BYTES {
        return None;
    }
    bytes[0] = kind.len() as u8;
    bytes[1..=kind.len()].copy_from_slice(kind);
    let end = 1 + kind.len() + key.len();
    bytes[1 + kind.len()..end].copy_from_slice(key);
    Some(xxh3_64_with_seed(&bytes[..end], HASH_SEED))
}

/// Returns whether a kind is that of one of the framework's own entities.
pub(crate) fn is_framework_kind(kind: &[u8]) -> bool {
    kind.starts_with(b"duractor.")
}

/// The identifier of an entity: its kind (the entity type, such as `"order"`) and its key (the
/// instance).
///
/// Both are UTF-8 without control characters. A kind has 1 to [`MAX_KIND_BYTES`] bytes and no `/`.
/// A key has 1 to [`MAX_KEY_BYTES`] bytes. Cheap to clone.
///
/// As text, an id is `kind/key`, or `/tenant/kind/key` in a named [tenant](crate::Tenant).
///
/// # Examples
///
/// ```
/// use duractor_journal::EntityId;
/// let id = EntityId::new("order", "2024-00017")?;
/// assert_eq!(id.kind(), "order");
/// assert_eq!(id.to_string(), "order/2024-00017");
/// assert!(EntityId::new("order", "").is_err());
/// # Ok::<(), duractor_journal::InvalidId>(())
/// ```
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "(String, String)", into = "(String, String)")]
pub struct EntityId {
    /// `kind/key`.
    text: Arc<str>,
    kind_len: u8,
    /// The length of the key's tenant and separator, or 0 in the default tenant.
    prefix_len: u8,
}

impl EntityId {
    /// Creates the id of an entity of the default tenant.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidId`] if either part is empty, is too long or contains an invalid character.
    pub fn new(kind: &str, key: &str) -> Result<Self, InvalidId> {
        check("key", key, MAX_KEY_BYTES, char::is_control)
            .map_err(|it| check_kind(kind).err().unwrap_or(it))?;
        Self::with_checked_key(kind, key, 0)
    }

    /// Creates the id of an entity of a tenant. The name `default` is the default tenant.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidId`] like [`new`](Self::new). The tenant counts toward the key's length.
    pub fn in_tenant(tenant: &str, kind: &str, key: &str) -> Result<Self, InvalidId> {
        if tenant == DEFAULT_TENANT {
            return Self::new(kind, key);
        }
        check_tenant(tenant)?;
        check("key", key, MAX_KEY_BYTES - tenant.len() - 1, char::is_control)?;
        Self::with_checked_key(kind, &format!("{tenant}{TENANT_SEPARATOR}{key}"), tenant.len() + 1)
    }

    /// Creates an id from a kind and the result of [`key`](Self::key), which may name a tenant.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidId`] like [`new`](Self::new).
    pub fn from_stored(kind: &str, key: &str) -> Result<Self, InvalidId> {
        match split_stored_key(key) {
            Some((tenant, key)) if tenant != DEFAULT_TENANT => Self::in_tenant(tenant, kind, key),
            _ => Self::new(kind, key),
        }
    }

    fn with_checked_key(kind: &str, key: &str, prefix_len: usize) -> Result<Self, InvalidId> {
        check_kind(kind)?;
        let mut text = String::with_capacity(kind.len() + 1 + key.len());
        text.push_str(kind);
        text.push('/');
        text.push_str(key);
        Ok(Self { text: text.into(), kind_len: kind.len() as u8, prefix_len: prefix_len as u8 })
    }

    /// Returns the entity type.
    #[must_use]
    pub fn kind(&self) -> &str {
        &self.text[..usize::from(self.kind_len)]
    }

    /// Returns the stored key, which identifies the entity within its kind across all tenants. In a
    /// named tenant it is the tenant's name, U+001F and the [`local_key`](Self::local_key).
    #[must_use]
    pub fn key(&self) -> &str {
        &self.text[usize::from(self.kind_len) + 1..]
    }

    /// Returns the entity's tenant, or `None` for the default tenant.
    #[must_use]
    pub fn tenant(&self) -> Option<&str> {
        let length = self.prefix_len.checked_sub(1)?;
        Some(&self.key()[..usize::from(length)])
    }

    /// Returns the key without the tenant. Entities of different tenants may have the same one.
    #[must_use]
    pub fn local_key(&self) -> &str {
        &self.key()[usize::from(self.prefix_len)..]
    }

    /// Returns the entity's hash: xxh3_64 of the kind's length (one byte), the kind and the key,
    /// with a fixed seed. The hash determines the shard and the order within sealed log files, so
    /// it never changes.
    #[must_use]
    pub fn hash64(&self) -> u64 {
        hash_of(self.kind().as_bytes(), self.key().as_bytes()).unwrap_or_default()
    }

    /// Returns the shard that holds this entity in a cluster that was formed with `shards` shards
    /// and has split none. [`ShardMap::of`](crate::ShardMap::of) also covers splits.
    #[must_use]
    pub fn shard(&self, shards: u16) -> ShardId {
        ShardId::of_hash(self.hash64(), shards)
    }
}

/// Validates an entity kind on its own, for example at registration.
///
/// # Errors
///
/// Returns [`InvalidId`] if the kind is empty, is too long or contains an invalid character.
pub fn check_kind(kind: &str) -> Result<(), InvalidId> {
    check("kind", kind, MAX_KIND_BYTES, |c| c == '/' || c.is_control())
}

pub(crate) fn check_tenant(name: &str) -> Result<(), InvalidId> {
    let is_invalid = |c: char| !c.is_ascii_alphanumeric() && !matches!(c, '-' | '_' | '.');
    check("tenant", name, MAX_TENANT_BYTES, is_invalid)?;
    check("tenant", &name[..1], 1, |c| !c.is_ascii_alphanumeric())
}

/// Splits a stored key into its tenant and the rest, if it has a tenant.
pub(crate) fn split_stored_key(key: &str) -> Option<(&str, &str)> {
    key.split_once(TENANT_SEPARATOR)
}

fn check(
    part: &'static str,
    text: &str,
    limit: usize,
    is_invalid: impl Fn(char) -> bool,
) -> Result<(), InvalidId> {
    if text.is_empty() {
        return Err(InvalidId::Empty { part });
    }
    if text.len() > limit {
        return Err(InvalidId::TooLong { part, bytes: text.len(), limit });
    }
    match text.chars().find(|c| is_invalid(*c)) {
        Some(character) => Err(InvalidId::Character { part, character }),
        None => Ok(()),
    }
}

impl fmt::Display for EntityId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.tenant() {
            // No kind is empty, so the leading slash is unambiguous.
            Some(tenant) => write!(f, "/{tenant}/{}/{}", self.kind(), self.local_key()),
            None => f.write_str(self.text.as_ref()),
        }
    }
}

impl fmt::Debug for EntityId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Parses the text that `Display` writes.
impl FromStr for EntityId {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        let named = text.strip_prefix('/').and_then(|rest| rest.split_once('/'));
        let (tenant, rest) = named.unwrap_or((DEFAULT_TENANT, text));
        let (kind, key) = rest.split_once('/').unwrap_or((rest, ""));
        Self::in_tenant(tenant, kind, key)
    }
}

impl TryFrom<(String, String)> for EntityId {
    type Error = InvalidId;

    fn try_from((kind, key): (String, String)) -> Result<Self, InvalidId> {
        Self::from_stored(&kind, &key)
    }
}

impl From<EntityId> for (String, String) {
    fn from(id: EntityId) -> Self {
        (id.kind().to_owned(), id.key().to_owned())
    }
}

/// The zero-based index of a shard, one of the partitions of the key space.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct ShardId(pub u16);

impl ShardId {
    /// Returns the initial shard of the entities with this [hash](EntityId::hash64).
    pub(crate) fn of_hash(hash: u64, shards: u16) -> Self {
        Self((hash % u64::from(shards.max(1))) as u16)
    }
}

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "shard {}", self.0)
    }
}

/// A sequence number: the index of an event in its entity's stream, starting at 1.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Seq(pub u64);

impl Seq {
    /// The sequence number of an entity that has no events.
    pub const ZERO: Seq = Seq(0);
    /// A sequence number after every event.
    pub const MAX: Seq = Seq(u64::MAX);

    /// Returns the next sequence number.
    #[must_use]
    pub fn next(self) -> Seq {
        self.plus(1)
    }

    /// Returns this sequence number plus `n`, saturating on overflow.
    #[must_use]
    pub fn plus(self, n: u64) -> Seq {
        Seq(self.0.saturating_add(n))
    }
}

impl fmt::Display for Seq {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The position of a record in its shard's commit order.
///
/// A position consists of the Raft log index of the record's entry and the record's offset within
/// that entry. Later records have greater positions, and there are gaps. Treat it as an opaque
/// number of which only the ordering is meaningful.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position(u64);

impl Position {
    /// A position before the first record.
    pub const ZERO: Position = Position(0);
    /// A position after every record.
    pub const MAX: Position = Position(u64::MAX);
    /// Maximum number of records in one log entry.
    pub const MAX_RECORDS_PER_ENTRY: usize = 1 << 16;
    /// The highest log index that a position can hold: 2^48 - 1, enough for 8 years at a million
    /// entries per second in one shard.
    pub const MAX_INDEX: u64 = (1 << 48) - 1;

    /// Returns the position of record `offset` in the log entry at `index`.
    #[must_use]
    pub fn new(index: u64, offset: u16) -> Self {
        debug_assert!(index <= Self::MAX_INDEX);
        Position((index << 16) | u64::from(offset))
    }

    /// Returns the last position of the log entry at `index`. Entry 0 has no records.
    pub(crate) fn after_entry(index: u64) -> Self {
        if index == 0 { Self::ZERO } else { Self::new(index, u16::MAX) }
    }

    /// Returns the log index of the entry.
    #[must_use]
    pub fn index(self) -> u64 {
        self.0 >> 16
    }

    /// Returns the zero-based offset within the entry.
    #[must_use]
    pub fn offset(self) -> u16 {
        (self.0 & 0xffff) as u16
    }

    /// Converts the position to a number for storage, preserving the ordering.
    #[must_use]
    pub fn to_u64(self) -> u64 {
        self.0
    }

    /// The inverse of [`Position::to_u64`].
    #[must_use]
    pub fn from_u64(raw: u64) -> Self {
        Position(raw)
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.index(), self.offset())
    }
}

impl fmt::Debug for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A Raft term. The term in which a shard's owner was installed is its *writer epoch*, and the
/// journal rejects appends from all earlier epochs.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Term(pub u64);

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "term {}", self.0)
    }
}

/// Wall-clock time in milliseconds since 1970-01-01T00:00:00Z. It is used for display and for
/// age-based retention; the journal never orders by it.
///
/// Node clocks differ, so a later event may have an earlier timestamp. Use [`since`](Self::since)
/// instead of subtracting the numbers.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Timestamp) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    /// Returns this timestamp plus `time`, truncated to whole milliseconds.
    #[must_use]
    pub fn plus(self, time: Duration) -> Timestamp {
        let millis = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        Timestamp(self.0.saturating_add(millis))
    }
}

/// Times before 1970 become 0.
impl From<SystemTime> for Timestamp {
    fn from(time: SystemTime) -> Self {
        Timestamp(0).plus(time.duration_since(UNIX_EPOCH).unwrap_or_default())
    }
}

impl From<Timestamp> for SystemTime {
    fn from(time: Timestamp) -> Self {
        UNIX_EPOCH + Duration::from_millis(time.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_and_keys_are_validated() {
        let long = "x".repeat(256);
        for (kind, key, error) in [
            ("", "k", InvalidId::Empty { part: "kind" }),
            ("k", "", InvalidId::Empty { part: "key" }),
            (&long[..65], "k", InvalidId::TooLong { part: "kind", bytes: 65, limit: 64 }),
            ("k", &long, InvalidId::TooLong { part: "key", bytes: 256, limit: 255 }),
            ("a/b", "k", InvalidId::Character { part: "kind", character: '/' }),
            ("a", "k\n", InvalidId::Character { part: "key", character: '\n' }),
        ] {
            assert_eq!(EntityId::new(kind, key), Err(error));
        }
        let id = EntityId::new(&long[..64], &long[..255]).expect("the longest id");
        assert_eq!((id.kind().len(), id.key().len()), (64, 255));
        let id = EntityId::new("заказ", "日/本 ").expect("any UTF-8");
        assert_eq!((id.kind(), id.key()), ("заказ", "日/本 "));
    }

    /// These values are on users' disks. If this test fails, every entity would move to another
    /// shard. Never change the expected values.
    #[test]
    fn hash_matches_golden_values() {
        for (kind, key, hash, shard) in [
            ("order", "1", 3_040_282_637_688_808_107, 3),
            ("order", "2", 3_409_356_742_267_859_137, 1),
            ("o", "rder1", 10_126_447_395_063_012_185, 5),
            ("заказ", "日本", 16_390_625_389_370_530_777, 1),
        ] {
            let id = EntityId::new(kind, key).expect("valid");
            assert_eq!((id.hash64(), id.shard(12).0), (hash, shard), "{id}");
        }
    }

    #[test]
    fn positions_order_by_index_then_offset() {
        assert!(Position::new(1, 65_535) < Position::new(2, 0));
        let p = Position::new(Position::MAX_INDEX, 7);
        assert_eq!((p.index(), p.offset()), (Position::MAX_INDEX, 7));
        assert_eq!(Position::from_u64(p.to_u64()), p);
    }

    /// `since` returns zero if the clock is behind, as it can be after a failover.
    #[test]
    fn timestamp_arithmetic_saturates() {
        let (early, late) = (Timestamp(1_000), Timestamp(1_003));
        assert_eq!(late.since(early), Duration::from_millis(3));
        assert_eq!(early.since(late), Duration::ZERO);
        assert_eq!(early.plus(Duration::from_micros(3_999)), late);
        assert_eq!(late.plus(Duration::MAX), Timestamp(u64::MAX));
        assert_eq!(Timestamp::from(SystemTime::from(late)), late);
        assert_eq!(Timestamp::from(UNIX_EPOCH - Duration::from_secs(1)), Timestamp(0));
    }
}
