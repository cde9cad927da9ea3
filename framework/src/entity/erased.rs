//! Type-erased entities, states and events.
//!
//! The runtime reaches an application's types only through the traits in this module and through
//! [`Envelope`](crate::effect::Envelope). It is therefore compiled once, with this crate, instead
//! of once per entity type. Keep the generic code here small: every entity type pays for it.
//!
//! The downcasts cannot fail, because the runtime only combines values of the same entity type.

use std::{any::Any, sync::Arc};

use bytes::Bytes;
use duractor_journal::{EntityId, Seq};

use crate::{
    codec::digest::digest,
    codec::{
        CodecError, Schema, catalog::Declared, event::Event, nesting::Room, read_state, write_state,
    },
    entity::{
        event_sourced::{CommandSet, EventSourced, Renumber},
        multi_site::stamp::EventOrigin,
        settings::EntitySettings,
        shapes,
    },
};

pub(crate) type BoxEntity = Box<dyn DynEntity>;
pub(crate) type BoxState = Box<dyn DynState>;

/// An [`EventSourced`] implementation with its type erased.
pub(crate) trait DynEntity: Any + Send + Sync {
    fn kind(&self) -> &'static str;

    /// See [`EventSourced::METADATA_SCOPE`].
    fn metadata_scope(&self) -> Option<(&'static str, &'static [&'static str])>;

    fn settings(&self) -> EntitySettings;

    fn event_schemas(&self) -> &'static [Schema];

    fn command_schemas(&self) -> Vec<Schema>;

    /// Returns whether each event holds the whole state.
    fn is_whole_state(&self) -> bool;

    /// Looks up the decoder of a command. See [`CommandSet::door`].
    fn door(&self, command: &str) -> Option<Box<dyn Any>>;

    fn default_state(&self) -> BoxState;

    fn first_needed_event(&self) -> Option<fn(&[u8]) -> Seq>;

    fn renumber_event(&self) -> Option<Renumber>;

    /// Returns whether each write replaces the earlier ones, as in a durable state or a store.
    fn last_write_wins(&self) -> bool {
        self.is_whole_state() || self.renumber_event().is_some()
    }

    /// Decodes a state and returns the remaining bytes.
    fn decode_state<'a>(&self, bytes: &'a [u8]) -> Result<(BoxState, &'a [u8]), String>;

    fn upgrade_state(&self, version: u16, bytes: &[u8]) -> Option<BoxState>;

    /// Returns the shapes of the kind's events, state, commands and replies.
    fn shapes(&self) -> Vec<Declared>;

    /// Decodes a stored event, which an upcaster may turn into any number of events.
    fn decode_event(&self, name: &str, version: u16, payload: &[u8]) -> Result<Events, CodecError>;

    fn tags(&self, event: &dyn Any) -> Vec<String>;

    fn wants_snapshot(&self, state: &dyn DynState, event: &dyn Any, revision: Seq) -> bool;
}

/// An entity's state with its type erased.
pub(crate) trait DynState: Any + Send + Sync {
    fn apply(&mut self, event: &dyn Any, origin: Option<&EventOrigin>);

    /// Decodes a stored event and applies it. Returns whether the entity wants a snapshot `at` that
    /// revision.
    fn replay(
        &mut self,
        name: &str,
        version: u16,
        payload: &[u8],
        at: (&dyn DynEntity, Seq),
        origin: Option<&EventOrigin>,
    ) -> Result<bool, CodecError>;

    fn encode(&self) -> Result<Bytes, String>;

    /// Returns a hash of the state that does not depend on the order of its maps and sets.
    fn digest(&self) -> Option<u64>;

    fn check_recovered(&self, id: &EntityId) -> Result<(), String>;
}

struct TypedEntity<E>(Arc<E>);

/// A state, and the stack for the stored values that it was recovered from.
struct TypedState<E: EventSourced>(E::State, Room);

impl<E: EventSourced> Drop for TypedState<E> {
    fn drop(&mut self) {
        if self.1.is_needed() {
            self.1.run(&mut || self.0 = E::State::default());
        }
    }
}

pub(crate) fn erase<E: EventSourced>(entity: Arc<E>) -> BoxEntity {
    Box::new(TypedEntity(entity))
}

pub(crate) fn erase_state<E: EventSourced>(state: E::State) -> BoxState {
    Box::new(TypedState::<E>(state, Room::default()))
}

fn downcast<T: Any>(value: &dyn Any) -> &T {
    value.downcast_ref().expect("the value belongs to another entity type")
}

impl dyn DynEntity {
    /// Returns the entity, which must be an `E`.
    pub(crate) fn typed<E: EventSourced>(&self) -> &Arc<E> {
        &downcast::<TypedEntity<E>>(self).0
    }
}

impl dyn DynState {
    /// Returns the state, which must belong to an `E`.
    pub(crate) fn typed<E: EventSourced>(&self) -> &E::State {
        &downcast::<TypedState<E>>(self).0
    }
}

impl<E: EventSourced> DynEntity for TypedEntity<E> {
    fn kind(&self) -> &'static str {
        E::KIND
    }

    fn metadata_scope(&self) -> Option<(&'static str, &'static [&'static str])> {
        E::METADATA_SCOPE
    }

    fn settings(&self) -> EntitySettings {
        self.0.settings()
    }

    fn event_schemas(&self) -> &'static [Schema] {
        E::Event::schemas()
    }

    fn command_schemas(&self) -> Vec<Schema> {
        E::Commands::schemas()
    }

    fn is_whole_state(&self) -> bool {
        E::Event::is_whole_state()
    }

    fn door(&self, command: &str) -> Option<Box<dyn Any>> {
        E::Commands::door(command)
    }

    fn first_needed_event(&self) -> Option<fn(&[u8]) -> Seq> {
        E::FIRST_NEEDED_EVENT
    }

    fn renumber_event(&self) -> Option<Renumber> {
        E::RENUMBER_EVENT
    }

    fn default_state(&self) -> BoxState {
        erase_state::<E>(E::State::default())
    }

    fn decode_state<'a>(&self, bytes: &'a [u8]) -> Result<(BoxState, &'a [u8]), String> {
        let (state, rest) = read_state(bytes)?;
        Ok((Box::new(TypedState::<E>(state, Room::default().with_decoded())), rest))
    }

    fn upgrade_state(&self, version: u16, bytes: &[u8]) -> Option<BoxState> {
        self.0.upgrade_state(version, bytes).map(erase_state::<E>)
    }

    fn shapes(&self) -> Vec<Declared> {
        shapes::of::<E>(&self.0.settings())
    }

    fn decode_event(&self, name: &str, version: u16, payload: &[u8]) -> Result<Events, CodecError> {
        E::Event::decode(name, version, payload).map(Events::many)
    }

    fn tags(&self, event: &dyn Any) -> Vec<String> {
        self.0.tags(downcast(event))
    }

    fn wants_snapshot(&self, state: &dyn DynState, event: &dyn Any, revision: Seq) -> bool {
        self.0.wants_snapshot(state.typed::<E>(), downcast(event), revision)
    }
}

impl<E: EventSourced> DynState for TypedState<E> {
    fn apply(&mut self, event: &dyn Any, origin: Option<&EventOrigin>) {
        match origin {
            Some(origin) => E::apply_from(&mut self.0, downcast(event), origin),
            None => E::apply(&mut self.0, downcast(event)),
        }
    }

    fn replay(
        &mut self,
        name: &str,
        version: u16,
        payload: &[u8],
        (entity, revision): (&dyn DynEntity, Seq),
        origin: Option<&EventOrigin>,
    ) -> Result<bool, CodecError> {
        let mut wanted = false;
        let mut events = E::Event::decode(name, version, payload)?;
        self.1 = self.1.with_decoded();
        self.1.run(&mut || {
            for event in &events {
                self.apply(event, origin);
                wanted |= entity.typed::<E>().wants_snapshot(&self.0, event, revision);
            }
            events.clear();
        });
        Ok(wanted)
    }

    fn encode(&self) -> Result<Bytes, String> {
        write_state(&self.0)
    }

    fn digest(&self) -> Option<u64> {
        digest(&[], &|out| out.value(&self.0)).ok()
    }

    fn check_recovered(&self, id: &EntityId) -> Result<(), String> {
        E::check_recovered(id, &self.0)
    }
}

/// A list of events with their type erased. An empty list does not allocate, and a single event
/// takes one allocation, as it would in a `Vec`.
#[derive(Default)]
pub(crate) struct Events(Option<Box<dyn EventList>>);

/// An event's name and version, its payload, and the value that the payload decodes to.
pub(crate) type Stored<'a> = (Schema, Bytes, &'a dyn Any);

trait EventList: Any + Send + Sync {
    fn len(&self) -> usize;

    fn event(&self, index: usize) -> &dyn Any;

    fn store(&mut self, index: usize) -> Result<(Schema, Bytes), CodecError>;

    fn encode(&self) -> Result<Vec<(Schema, Bytes)>, CodecError>;
}

enum TypedEvents<V> {
    One(V),
    Many(Vec<V>),
}

impl<V: Event> EventList for TypedEvents<V> {
    fn len(&self) -> usize {
        match self {
            Self::One(_) => 1,
            Self::Many(events) => events.len(),
        }
    }

    fn event(&self, index: usize) -> &dyn Any {
        match self {
            Self::One(event) => event,
            Self::Many(events) => &events[index],
        }
    }

    fn store(&mut self, index: usize) -> Result<(Schema, Bytes), CodecError> {
        store(match self {
            Self::One(event) => event,
            Self::Many(events) => &mut events[index],
        })
    }

    fn encode(&self) -> Result<Vec<(Schema, Bytes)>, CodecError> {
        let events = match self {
            Self::One(event) => std::slice::from_ref(event),
            Self::Many(events) => events,
        };
        events.iter().map(|event| Ok((event.schema(), event.encode()?))).collect()
    }
}

impl Events {
    pub(crate) fn one<V: Event>(event: V) -> Self {
        Self(Some(Box::new(TypedEvents::One(event))))
    }

    pub(crate) fn many<V: Event>(events: Vec<V>) -> Self {
        if events.is_empty() { Self(None) } else { Self(Some(Box::new(TypedEvents::Many(events)))) }
    }

    pub(crate) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |list| list.len())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &dyn Any> {
        (0..self.len()).filter_map(|index| Some(self.0.as_ref()?.event(index)))
    }

    /// Encodes the event at `index`, and replaces it with the value that recovery will read. Also
    /// returns that value, or `None` if there is no such event.
    pub(crate) fn store(&mut self, index: usize) -> Option<Result<Stored<'_>, CodecError>> {
        let list = self.0.as_mut().filter(|list| index < list.len())?;
        Some(list.store(index).map(|(schema, payload)| (schema, payload, list.event(index))))
    }

    /// Encodes each event in its newest version.
    pub(crate) fn encode(&self) -> Result<Vec<(Schema, Bytes)>, CodecError> {
        self.0.as_ref().map_or(Ok(Vec::new()), |list| list.encode())
    }

    /// Returns the events, which must be of type `V`.
    pub(crate) fn into_typed<V: Event>(self) -> Vec<V> {
        let Some(list) = self.0 else { return Vec::new() };
        let list: Box<dyn Any> = list;
        match *list.downcast().expect("the events belong to another entity type") {
            TypedEvents::One(event) => vec![event],
            TypedEvents::Many(events) => events,
        }
    }
}

/// Encodes an event and replaces it with its decoded payload. Some serde types do not round-trip,
/// and the state must not depend on anything that recovery would not find.
fn store<T: Event>(event: &mut T) -> Result<(Schema, Bytes), CodecError> {
    let (newest, (version, payload)) = (event.schema(), event.encode_oldest()?);
    let schema = Schema { version, ..newest };
    let reason = match T::decode(schema.name, schema.version, &payload).map(<[T; 1]>::try_from) {
        Ok(Ok([stored])) if stored.schema() == newest => {
            *event = stored;
            return Ok((schema, payload));
        }
        Ok(_) => "the encoded event would be read back as other events".to_owned(),
        Err(error) => format!("the encoded event cannot be decoded: {error}"),
    };
    Err(CodecError::Encode { name: schema.name.to_owned(), reason })
}
