//! Notices, which give projections the key of an erased entity.
//!
//! The register must not contain the key. The key is therefore written to an entity of its own,
//! atomically with the erasure. Once the projections have read it, that entity is erased too.

use duractor_journal::{EntityId, EventRecord, InvalidId, NewEvent, erasure::Erasure};

use crate::runtime::wakeups::entity_in;

/// The entity kind of notices.
pub(crate) const KIND: &str = "duractor.erasing";
/// The name of a notice's event.
pub(crate) const EVENT: &str = "erasing";

/// Returns the entity that holds an erasure's notice.
pub(super) fn entity_of(
    erasure: Erasure,
    shards: &duractor_journal::ShardMap,
) -> Result<EntityId, InvalidId> {
    entity_in(KIND, &format!("{erasure}@"), erasure.shard, shards)
}

/// Returns the only event of a notice. Its payload is the entity's id as text.
pub(super) fn event(entity: &EntityId) -> NewEvent {
    NewEvent::new(EVENT, 1, entity.to_string())
}

/// Returns the entity whose erasure a record announces, if it is a notice.
pub(crate) fn entity(record: &EventRecord) -> Option<EntityId> {
    let notice = (record.entity.kind() == KIND).then_some(&record.event.payload)?;
    std::str::from_utf8(notice).ok()?.parse().ok()
}
