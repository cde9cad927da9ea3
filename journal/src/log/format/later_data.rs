//! Recognizes data that release 0.1.0 would ignore or misread.
//!
//! Before a log stores such data, its `META` gets a version that this release rejects. Every
//! replica decides this from what it receives, so the names that the framework reserves are listed
//! here. They are stored names, and never change.

use super::{
    entry::{Entry, Op},
    frame::Kind,
    label::Outline,
};
use crate::{erasure::REGISTER, id::TENANT_SEPARATOR};

/// The most shards that release 0.1.0 supports.
pub(crate) const EARLIER_MAX_SHARDS: u16 = 256;
/// The lowest term of a restored or forced cluster.
const FIRST_LINEAGE_TERM: u64 = 1 << 20;

/// Returns whether a term belongs to a restored or forced cluster.
pub(crate) fn is_later_term(term: u64) -> bool {
    term >= FIRST_LINEAGE_TERM
}

/// Returns whether an entity belongs to a named tenant, or to a feature that must not be ignored.
pub(crate) fn is_later_entity(kind: &[u8], key: &[u8]) -> bool {
    key.contains(&(TENANT_SEPARATOR as u8))
        || kind == REGISTER.as_bytes()
        || matches!(kind, b"duractor.lineage" | b"duractor.site" | b"duractor.parked")
}

fn is_later_event(kind: &[u8], name: &[u8]) -> bool {
    match kind {
        // Every projection records that its first version is active.
        b"duractor.projections" => name != b"activated",
        b"duractor.cluster" => {
            matches!(name, b"replication-changed" | b"split-started" | b"shard-split")
        }
        _ => matches!(name, b"duractor.deleted" | b"duractor.still-deleted" | b"duractor.skipped"),
    }
}

/// Returns whether a batch's payload has such data.
pub(crate) fn is_later_batch(payload: &[u8]) -> bool {
    let Some(mut batch) = Outline::read(payload) else { return false };
    let kind = batch.kind;
    is_later_entity(kind, batch.key)
        || (0..batch.count).any(|_| {
            let mut is_multi_site = false;
            let name = batch.next_event(|tag| is_multi_site |= tag == b"duractor.multi-site");
            is_multi_site || name.is_some_and(|name| is_later_event(kind, name))
        })
}

/// Returns whether a log entry has such data.
pub(crate) fn is_later_entry(entry: &Entry) -> bool {
    let is_later = |op: Op| match op.header.kind {
        Kind::Skip | Kind::Split => true,
        Kind::Batch => is_later_batch(&op.payload),
        _ => false,
    };
    is_later_term(entry.id.term) || entry.ops().is_some_and(|ops| ops.iter().any(is_later))
}
