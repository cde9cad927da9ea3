//! The items that event queries and projections deliver.

use duractor_journal::{EntityId, Position, Seq, Tenant, Timestamp};

use crate::entity::metadata::Metadata;

/// Something that happened to an entity: an event, a deletion or an erasure.
///
/// If an upcaster turns one old event into several, they share `seq` and `position`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change<V> {
    /// The entity, including its tenant.
    pub entity: EntityId,
    /// The sequence number. An entity's numbers increase, with gaps. An erasure has `i64::MAX`.
    pub seq: Seq,
    /// The position in the commit order of the entity's shard.
    pub position: Position,
    /// When it happened, by the clock of the node that wrote it.
    pub timestamp: Timestamp,
    /// The tags that [`EventSourced::tags`](crate::EventSourced::tags) returned for the event.
    pub tags: Vec<String>,
    /// The metadata of the command that caused it.
    pub metadata: Metadata,
    /// Whether the projection has already handled it, before a reset, a restore or in another
    /// version. Skip external effects such as emails if so. A parked event is not handled until
    /// it is applied or discarded. Always `false` in a query.
    pub is_replay: bool,
    /// What happened.
    pub action: Action<V>,
}

/// What a [`Change`] did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action<V> {
    /// The entity persisted this event, which is upcast to the newest version of its schema.
    Event(V),
    /// The entity was [deleted](crate::Effect::delete). Its key may be used again.
    Deleted,
    /// The entity was [erased](crate::erasure). Remove everything about it, including its key. Only
    /// projections receive this, possibly more than once.
    Erased,
}

impl<V> Change<V> {
    /// Returns the entity's tenant. [`EntityId::local_key`] is the entity's key within it.
    pub fn tenant(&self) -> Tenant {
        Tenant::of(&self.entity)
    }

    /// Returns the event, or `None` for a deletion or an erasure.
    pub fn event(&self) -> Option<&V> {
        match &self.action {
            Action::Event(event) => Some(event),
            Action::Deleted | Action::Erased => None,
        }
    }
}
