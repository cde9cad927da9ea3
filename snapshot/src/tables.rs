//! The store's redb operations: lookups, and transactions of saves and deletes.
//!
//! redb verifies its pages only when it opens a file. While the file is open, a damaged page can
//! therefore surface as an error, a panic, out-of-order keys or missing keys. This module trusts
//! neither ordering nor counts: a snapshot exists only if its value verifies under its key, and the
//! number of entries scanned is bounded.

use std::panic::{AssertUnwindSafe, catch_unwind};

use duractor_journal::EntityId;
use redb::{
    Database, ReadableDatabase, ReadableTable, ReadableTableMetadata, Table, TableDefinition,
};

use crate::{
    port::{Criteria, Retention, Saved, Snapshot},
    value::{self, Header},
};

/// Maps entity and sequence number to state. See [`crate::value`] for the encoding.
const SNAPSHOTS: TableDefinition<'static, &'static [u8], &'static [u8]> =
    TableDefinition::new("snapshots");
/// File metadata: `"format"` maps to a u32 version and its crc32c, both little-endian.
const META: TableDefinition<'static, &'static [u8], &'static [u8]> = TableDefinition::new("meta");
pub(crate) const FORMAT: u32 = 1;
/// The format of the empty store with which an [encrypted file](crate::store_file) begins.
pub(crate) const PLACEHOLDER_FORMAT: u32 = 2;

/// Maximum number of entries that a lookup scans. An entity has only a few snapshots, but damaged
/// pages could make an unbounded lookup loop forever.
const MAX_SCANNED_ENTRIES: usize = 10_000;
/// The approximate size of the entries that one [`scan`] reads.
const SCAN_BYTES: usize = 256 << 10;

/// A problem reported by redb. Its storage backend never fails, so every redb error means damage.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Fault {
    /// Damage, or a panic inside redb.
    #[error("{0}")]
    Damaged(String),
    /// The file has a newer format version.
    #[error("format {0} is newer than this version supports")]
    Newer(u32),
}

impl<E: Into<redb::Error>> From<E> for Fault {
    fn from(error: E) -> Self {
        Fault::Damaged(error.into().to_string())
    }
}

/// Runs `work` and converts a panic into a fault, because redb panics on some kinds of damage. With
/// `panic = "abort"`, such damage terminates the process.
pub(crate) fn catch_panic<T>(work: impl FnOnce() -> Result<T, Fault>) -> Result<T, Fault> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("unknown");
        Err(Fault::Damaged(format!("redb panicked: {text}")))
    })
}

/// Creates the tables of a new file that has the given format version.
pub(crate) fn create(db: &Database, format: u32) -> Result<(), Fault> {
    let txn = db.begin_write()?;
    {
        txn.open_table(SNAPSHOTS)?;
        let version = format.to_le_bytes();
        let stored = [version, crc32c::crc32c(&version).to_le_bytes()].concat();
        txn.open_table(META)?.insert(&b"format"[..], &stored[..])?;
    }
    Ok(txn.commit()?)
}

/// Validates the tables of an existing file and returns whether it contains snapshots.
pub(crate) fn check(db: &Database) -> Result<bool, Fault> {
    let txn = db.begin_read()?;
    let meta = txn.open_table(META)?;
    let stored = meta.get(&b"format"[..])?.map(|v| v.value().to_vec()).unwrap_or_default();
    let (version, sum) = match <[u8; 8]>::try_from(stored) {
        Ok([a, b, c, d, sum @ ..]) => ([a, b, c, d], u32::from_le_bytes(sum)),
        Err(_) => return Err(Fault::Damaged("the format version is missing".into())),
    };
    if crc32c::crc32c(&version) != sum {
        return Err(Fault::Damaged("the format version fails its checksum".into()));
    }
    match u32::from_le_bytes(version) {
        FORMAT => Ok(!txn.open_table(SNAPSHOTS)?.is_empty()?),
        newer => Err(Fault::Newer(newer)),
    }
}

/// The result of a lookup.
#[derive(Debug, Default)]
pub(crate) struct LookupResult {
    pub(crate) snapshot: Option<Snapshot>,
    /// Number of entries that failed verification.
    pub(crate) damaged: u64,
}

/// Finds the newest valid snapshot that matches `criteria`, with one reverse range scan.
pub(crate) fn load(
    db: &Database,
    entity: &EntityId,
    criteria: Criteria,
) -> Result<LookupResult, Fault> {
    let table = db.begin_read()?.open_table(SNAPSHOTS)?;
    let prefix = value::key_prefix(entity);
    let (first, last) =
        (value::key(entity, criteria.min_seq), value::key(entity, criteria.max_seq));
    let mut found = LookupResult::default();
    if first > last {
        return Ok(found);
    }
    let entries = table.range(first.as_slice()..=last.as_slice())?;
    for entry in entries.rev().take(MAX_SCANNED_ENTRIES) {
        let (key, stored) = entry?;
        let decoded = match value::verify(&prefix, key.value(), stored.value()) {
            Ok(header) if !criteria.matches(header.seq, header.timestamp) => continue,
            Ok(header) => value::decode(entity, &header, stored.value()),
            Err(reason) => Err(reason),
        };
        match decoded {
            Ok(snapshot) => {
                found.snapshot = Some(snapshot);
                break;
            }
            Err(reason) => {
                found.damaged += 1;
                report(entity, reason);
            }
        }
    }
    Ok(found)
}

/// Returns each entity that has snapshots once. Scans all keys.
pub(crate) fn entities(db: &Database) -> Result<Vec<EntityId>, Fault> {
    let table = db.begin_read()?.open_table(SNAPSHOTS)?;
    let mut found = Vec::new();
    for entry in table.iter()? {
        let (key, _) = entry?;
        let entity = value::entity_of(key.value());
        if entity.is_some() && entity.as_ref() != found.last() {
            found.extend(entity);
        }
    }
    Ok(found)
}

/// Passes the entities of some keys, starting at `from`, to `each`. Returns the next key, if any.
pub(crate) fn scan(
    db: &Database,
    from: &[u8],
    each: impl Fn(&EntityId),
) -> Result<Option<Vec<u8>>, Fault> {
    let table = db.begin_read()?.open_table(SNAPSHOTS)?;
    let mut bytes = 0;
    for entry in table.range(from..)? {
        let (key, stored) = entry?;
        let key = key.value();
        let entity = value::entity_of(key).filter(|_| bytes == 0 || key > from);
        each(&entity.ok_or_else(|| Fault::Damaged("a key is malformed or out of order".into()))?);
        if bytes > SCAN_BYTES {
            return Ok(Some(key.to_vec()));
        }
        bytes += key.len() + stored.value().len();
    }
    Ok(None)
}

/// Passes every key and value to `each`. Fails unless it saw as many as the table has.
pub(crate) fn for_each(
    db: &Database,
    mut each: impl FnMut(&[u8], &[u8]) -> Result<(), Fault>,
) -> Result<(), Fault> {
    let table = db.begin_read()?.open_table(SNAPSHOTS)?;
    let expected = table.len()?;
    let mut seen = 0;
    for (entry, _) in table.iter()?.zip(0..=expected) {
        let (key, stored) = entry?;
        each(key.value(), stored.value())?;
        seen += 1;
    }
    if seen != expected {
        return Err(Fault::Damaged("the table has missing or extra keys".into()));
    }
    Ok(())
}

/// Logs that a stored snapshot is being treated as absent.
pub(crate) fn report(entity: &EntityId, reason: &str) {
    tracing::warn!(%entity, reason, "stored snapshot failed verification and is treated as absent");
}

/// An encoded snapshot.
#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) entity: EntityId,
    pub(crate) key: Vec<u8>,
    pub(crate) value: Vec<u8>,
}

/// A single change within a transaction.
#[derive(Debug)]
pub(crate) enum Change {
    Save(Vec<Row>, Retention),
    Delete(EntityId, Criteria),
}

/// The result of a change.
#[derive(Debug)]
pub(crate) enum ChangeResult {
    Saved(Vec<Saved>),
    Deleted(u64),
}

/// Inserts rows into a new file.
pub(crate) fn put(db: &Database, rows: &[(Vec<u8>, Vec<u8>)]) -> Result<(), Fault> {
    let txn = db.begin_write()?;
    {
        let mut table = txn.open_table(SNAPSHOTS)?;
        for (key, stored) in rows {
            table.insert(key.as_slice(), stored.as_slice())?;
        }
    }
    Ok(txn.commit()?)
}

type Snapshots<'txn> = Table<'txn, &'static [u8], &'static [u8]>;

/// Applies all changes in one transaction. Returns the result of each, and the number of entries
/// that failed verification.
pub(crate) fn apply(db: &Database, changes: &[Change]) -> Result<(Vec<ChangeResult>, u64), Fault> {
    let txn = db.begin_write()?;
    let mut damaged = 0;
    let mut done = Vec::with_capacity(changes.len());
    {
        let mut table = txn.open_table(SNAPSHOTS)?;
        for change in changes {
            done.push(match change {
                Change::Save(rows, keep) => {
                    ChangeResult::Saved(save(&mut table, rows, *keep, &mut damaged)?)
                }
                Change::Delete(entity, criteria) => {
                    ChangeResult::Deleted(delete(&mut table, entity, *criteria)?)
                }
            });
        }
    }
    txn.commit()?;
    // After a crash, redb cannot tell a damaged last commit from a torn one, and silently returns
    // to the previous commit. An empty commit makes sure that this undoes nothing acknowledged.
    db.begin_write()?.commit()?;
    Ok((done, damaged))
}

fn save(
    table: &mut Snapshots<'_>,
    rows: &[Row],
    keep: Retention,
    damaged: &mut u64,
) -> Result<Vec<Saved>, Fault> {
    for row in rows {
        table.insert(row.key.as_slice(), row.value.as_slice())?;
    }
    rows.iter().map(|row| retain(table, &row.entity, keep, damaged)).collect()
}

/// Removes snapshots that are older than those to keep, and returns the oldest remaining one.
///
/// Only valid values count. A damaged key with a high sequence number must not evict the snapshot
/// that was just saved, nor be reported as the oldest, below which events may be deleted.
fn retain(
    table: &mut Snapshots<'_>,
    entity: &EntityId,
    keep: Retention,
    damaged: &mut u64,
) -> Result<Saved, Fault> {
    let mut kept = 0;
    let mut oldest = None;
    let mut old = Vec::new();
    visit(table, entity, Criteria::ALL, |key, verified| match verified {
        Ok(header) if kept < keep.limit() => {
            kept += 1;
            oldest = Some(header.seq);
        }
        Ok(_) => old.push(key.to_vec()),
        Err(reason) => {
            *damaged += 1;
            report(entity, reason);
            old.push(key.to_vec());
        }
    })?;
    let oldest =
        oldest.ok_or_else(|| Fault::Damaged("a snapshot that was just saved is missing".into()))?;
    for key in old {
        table.remove(key.as_slice())?;
    }
    Ok(Saved { oldest })
}

fn delete(table: &mut Snapshots<'_>, entity: &EntityId, criteria: Criteria) -> Result<u64, Fault> {
    let mut matching = Vec::new();
    visit(table, entity, criteria, |key, verified| {
        let matches = match verified {
            Ok(header) => criteria.matches(header.seq, header.timestamp),
            Err(_) => criteria.any_time(),
        };
        if matches {
            matching.push(key.to_vec());
        }
    })?;
    for key in &matching {
        table.remove(key.as_slice())?;
    }
    Ok(matching.len() as u64)
}

/// Visits an entity's entries within the criteria's sequence number range, newest first.
fn visit(
    table: &Snapshots<'_>,
    entity: &EntityId,
    criteria: Criteria,
    mut seen: impl FnMut(&[u8], Result<Header, &'static str>),
) -> Result<(), Fault> {
    let prefix = value::key_prefix(entity);
    let (first, last) =
        (value::key(entity, criteria.min_seq), value::key(entity, criteria.max_seq));
    if first > last {
        return Ok(());
    }
    for entry in table.range(first.as_slice()..=last.as_slice())?.rev() {
        let (key, stored) = entry?;
        // A key outside the range means that the tree is damaged: the key may belong to another
        // entity.
        if !key.value().starts_with(&prefix) {
            return Err(Fault::Damaged("keys are out of order".into()));
        }
        seen(key.value(), value::verify(&prefix, key.value(), stored.value()));
    }
    Ok(())
}
