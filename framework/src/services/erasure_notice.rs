//! Notices, which give projections the key of an erased entity.
//!
//! The register must not contain the key. If a projection follows the entity's kind, the key is
//! therefore written to an entity of its own, atomically with the erasure. Once the projections
//! have read it, that entity is erased too.

use duractor_journal::{EntityId, EventRecord, InvalidId, NewEvent, Timestamp, erasure::Erasure};

use crate::runtime::wakeups::entity_in;

/// The entity kind of notices.
pub(crate) const KIND: &str = "duractor.erasing";

/// Returns the entity that holds an erasure's notice.
pub(super) fn entity_of(erasure: Erasure, shards: u16) -> Result<EntityId, InvalidId> {
    entity_in(KIND, &format!("{erasure}@"), erasure.shard, shards)
}

/// Returns the only event of a notice. Its payload is `kind/key`.
pub(super) fn event(entity: &EntityId) -> NewEvent {
    NewEvent::new("erasing", 1, entity.to_string())
}

/// Returns the entities of a kind whose erasure these records announce, and when it happened.
pub(crate) fn entities(records: &[EventRecord], kind: &str) -> Vec<(EntityId, Timestamp)> {
    let named = |record: &EventRecord| {
        let (of, key) = std::str::from_utf8(&record.event.payload).ok()?.split_once('/')?;
        Some((EntityId::new(of, key).ok().filter(|_| of == kind)?, record.timestamp))
    };
    records.iter().filter(|record| record.entity.kind() == KIND).filter_map(named).collect()
}
