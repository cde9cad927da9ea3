//! The typed selection of events that queries and projections share.

use std::{fmt, sync::Arc};

use duractor_journal::{EntityId, EventRecord, NewEvent, Tenant, Timestamp, follow::Filter};

use super::change::{Action, Change};
use crate::{
    codec::{CodecError, catalog::Declared, event::Event},
    entity::{
        event_sourced::EventSourced,
        metadata::Metadata,
        shapes,
        system_state::{
            deletion::{DELETED, is_deletion},
            is_reserved,
        },
    },
};

type Decode<V> = dyn Fn(&NewEvent) -> Result<Vec<V>, CodecError> + Send + Sync;

/// A selection of committed events, which are decoded as `V`.
///
/// It names one or more kinds of entity, and may be narrowed by tag, key and time. The deletions of
/// the selected entities are included regardless of tags.
pub struct EventQuery<V> {
    pub(crate) kinds: Vec<SelectedKind<V>>,
    /// The conditions, without those that [`filter`](Self::filter) adds.
    pub(crate) conditions: Filter,
    key: Option<String>,
}

/// A kind whose events a query selects.
pub(crate) struct SelectedKind<V> {
    pub(crate) name: &'static str,
    decode: Arc<Decode<V>>,
    /// Returns the shapes of its events.
    pub(crate) shapes: fn() -> Vec<Declared>,
}

impl<V> Clone for EventQuery<V> {
    fn clone(&self) -> Self {
        let clone = |kind: &SelectedKind<V>| SelectedKind { decode: kind.decode.clone(), ..*kind };
        let kinds = self.kinds.iter().map(clone).collect();
        Self { kinds, conditions: self.conditions.clone(), key: self.key.clone() }
    }
}

impl<V> fmt::Debug for EventQuery<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut query = f.debug_struct("EventQuery");
        query.field("conditions", &self.conditions).field("key", &self.key).finish()
    }
}

impl<V> Default for EventQuery<V> {
    fn default() -> Self {
        Self { kinds: Vec::new(), conditions: Filter::default(), key: None }
    }
}

impl<V: 'static> EventQuery<V> {
    /// Creates a query that selects nothing until a [`kind`](Self::kind) is added.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Selects the events of one kind of entity.
    #[must_use]
    pub fn of<E: EventSourced<Event = V>>() -> Self {
        Self::new().kind::<E>(|event| event)
    }

    /// Adds a kind of entity. `wrap` converts its events, and is usually a variant of an enum.
    #[must_use]
    pub fn kind<E: EventSourced>(mut self, wrap: fn(E::Event) -> V) -> Self {
        let decode = Arc::new(move |event: &NewEvent| {
            let decoded = E::Event::decode(&event.name, event.schema_version, &event.payload)?;
            Ok(decoded.into_iter().map(wrap).collect())
        });
        self.kinds.retain(|kind| kind.name != E::KIND);
        self.kinds.push(SelectedKind { name: E::KIND, decode, shapes: shapes::events::<E> });
        self.conditions.kinds = self.kinds.iter().map(|kind| kind.name.to_owned()).collect();
        self
    }

    /// Selects only events with this [tag](EventSourced::tags). If it is called several times, an
    /// event needs any one of the tags.
    #[must_use]
    pub fn tag(mut self, tag: impl Into<String>) -> Self {
        self.conditions.tags.push(tag.into());
        self
    }

    /// Selects only the entities with this key within their tenant.
    #[must_use]
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Selects only the entities whose key starts with `prefix`.
    #[must_use]
    pub fn key_prefix(mut self, prefix: impl Into<String>) -> Self {
        self.conditions.key_prefix = prefix.into();
        self
    }

    /// Selects only events with a timestamp at or after `time`.
    #[must_use]
    pub fn since(mut self, time: impl Into<Timestamp>) -> Self {
        self.conditions.since = Some(time.into());
        self
    }

    /// Selects only events with a timestamp before `time`.
    #[must_use]
    pub fn until(mut self, time: impl Into<Timestamp>) -> Self {
        self.conditions.until = Some(time.into());
        self
    }
}

impl<V> EventQuery<V> {
    /// Selects only the entities of one tenant, instead of those of all tenants.
    #[must_use]
    pub fn tenant(mut self, tenant: &Tenant) -> Self {
        self.conditions.tenant = tenant.into();
        self
    }

    /// Returns a filter for the journal that matches at least the selected records.
    pub(crate) fn filter(&self) -> Filter {
        let mut filter = self.conditions.clone();
        filter.key.clone_from(&self.key);
        if !filter.tags.is_empty() {
            filter.always.push(DELETED.to_owned());
        }
        filter
    }

    /// Returns whether the query selects an entity.
    pub(crate) fn selects_entity(&self, entity: &EntityId) -> bool {
        !self.kinds.is_empty()
            && self.conditions.matches_entity(entity)
            && self.key.as_ref().is_none_or(|key| key == entity.local_key())
    }

    /// Returns whether a record is a selected event or deletion.
    pub(crate) fn selects(&self, record: &EventRecord) -> bool {
        self.selects_entity(&record.entity)
            && match is_reserved(&record.event.name) {
                true => is_deletion(record) && self.conditions.matches_time(record.timestamp),
                false => self.conditions.matches(record),
            }
    }

    /// Decodes a record that the query [selects](Self::selects), and appends its changes.
    pub(crate) fn decode(
        &self,
        record: &EventRecord,
        changes: &mut Vec<Change<V>>,
    ) -> Result<(), CodecError> {
        let change = |action| Change {
            entity: record.entity.clone(),
            seq: record.seq,
            position: record.position,
            timestamp: record.timestamp,
            tags: record.event.tags.clone(),
            metadata: Metadata::stored(record.event.metadata.clone()),
            is_replay: false,
            action,
        };
        if is_deletion(record) {
            changes.push(change(Action::Deleted));
        } else if let Some(kind) = self.kinds.iter().find(|it| it.name == record.entity.kind()) {
            let events = (kind.decode)(&record.event)?;
            changes.extend(events.into_iter().map(Action::Event).map(change));
        }
        Ok(())
    }
}
