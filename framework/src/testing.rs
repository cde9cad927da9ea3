//! What the entity test kit needs and applications do not: a look at an entity's state from outside.

use std::sync::Arc;

use bytes::Bytes;
use duractor_journal::{EntityId, EventRecord, RequestId, Seq, Timestamp};
use futures_util::TryStreamExt;
use serde::Serialize;

pub use crate::{
    codec::command::{decode_reply, encode_reply},
    entity::{
        context::{note_seen, seen},
        golden::{from_hex, to_hex},
        system_state::is_reserved,
    },
    support::coverage::{Marks, mark, replace_marks},
};
use crate::{
    codec::{CodecError, command::Command, event::Event},
    entity::{
        context::Context,
        effect::{Answer, Effect, Handle},
        error::AskError,
        event_sourced::EventSourced,
        settings::EntitySettings,
        state_machine::{image, window::Window},
        system_state::{Call, Meta, Reserved, Wish},
    },
    node::NodeBuilder,
    runtime::{entity_ref::EntityRef, system_commands::look},
};

/// Reads the state by a closure that comes to the entity as a command does: after the commands
/// before it, and the answer waits for the commit of what it saw. It starts an entity that is not in
/// memory, and does not count as use of one that is.
///
/// # Errors
/// As a command.
pub async fn inspect<E: EventSourced, T: Send + 'static>(
    entity: &EntityRef<E>,
    read: impl FnOnce(&E::State, Seq) -> T + Send + 'static,
) -> Result<T, AskError> {
    look(&entity.kind, &entity.id, read).await
}

/// Whether the entity is in memory and takes commands, or will at once.
#[must_use]
pub fn is_active<E: EventSourced>(entity: &EntityRef<E>) -> bool {
    entity.kind.find(&entity.id).is_some_and(|slot| slot.is_active())
}

/// A node whose entities do nothing without being called: it only looks.
pub fn quiet(builder: NodeBuilder) -> NodeBuilder {
    builder.quiet()
}

/// Whether an event is the framework's.
#[must_use]
pub fn is_kept(record: &EventRecord) -> bool {
    is_reserved(&record.event.name)
}

/// A command that is kept, with its name and version.
pub type Kept = (String, u16, Bytes);

/// Where this event is that a command is to be delivered: to whom, and which.
#[must_use]
pub fn delivery(record: &EventRecord) -> Option<(EntityId, Kept)> {
    match reserved(record)? {
        Reserved::Deliver { to, call, .. } => Some((to, kept(call))),
        _ => None,
    }
}

/// Where this event is that a reminder was set: its name, when it is due, and its command.
#[must_use]
pub fn reminder(record: &EventRecord) -> Option<(String, Timestamp, Kept)> {
    match reserved(record)? {
        Reserved::Remind { name, due, call, .. } => Some((name, due, kept(call))),
        _ => None,
    }
}

fn reserved(record: &EventRecord) -> Option<Reserved> {
    let event = &record.event;
    Reserved::decode(&event.name, event.schema_version, &event.payload).ok()?.pop()
}

fn kept(Call { command, version, payload }: Call) -> Kept {
    (command, version, payload)
}

/// [`NodeBuilder::register`] of an entity that several nodes share, one after the other.
pub fn register_shared<E: EventSourced>(builder: NodeBuilder, entity: Arc<E>) -> NodeBuilder {
    builder.register_arc(entity)
}

/// A state as snapshots hold it, with an empty dedup window.
///
/// # Errors
/// Where the state does not encode.
pub fn snapshot_image<S: Serialize>(state: &S) -> Result<Bytes, CodecError> {
    image::encode(state, &Window::default(), &Meta::default())
        .map_err(|error| CodecError::Encode { name: "state".to_owned(), reason: error })
}

/// What a handler decides, without a node.
pub struct Decided<E: EventSourced> {
    /// The events that it wants written.
    pub events: Vec<E::Event>,
    /// Its reply as the journal keeps it; `None` where the command is stashed.
    pub reply: Option<Bytes>,
    /// Whether it wants deliveries or reminders, which are written as the framework's own events.
    pub follow_ups: bool,
    /// Whether it writes something in any case: to cancel a reminder that there is not writes nothing.
    pub writes: bool,
}

/// Has an entity handle a command on a state. Nothing comes of it but what is returned.
///
/// # Errors
/// Where state or reply do not survive their encoding.
pub fn decide<E: Handle<C>, C: Command>(
    entity: &E,
    state: &E::State,
    command: C,
    context: &Context,
) -> Result<Decided<E>, CodecError> {
    let Effect { intent, answer } = entity.handle(state, command, context);
    let follow_ups = !intent.wishes.is_empty();
    let writes = |wish: &Wish| !matches!(wish, Wish::CancelReminder { .. });
    let writes = !intent.events.is_empty() || intent.wishes.iter().any(writes);
    let reply = match answer {
        Answer::Ready(reply) => reply,
        Answer::From(reply) => {
            let mut after = decode_state::<E>(&encode_state::<E>(state)?)?;
            intent.events.iter().for_each(|event| E::apply(&mut after, event));
            reply(&after)
        }
        Answer::Later(_) => {
            return Ok(Decided { events: intent.events, reply: None, follow_ups, writes });
        }
    };
    let reply = Some(encode_reply::<C>(&reply)?);
    Ok(Decided { events: intent.events, reply, follow_ups, writes })
}

/// What a handler knows beside state and command.
#[must_use]
pub fn context(
    entity: EntityId,
    revision: Seq,
    now: Timestamp,
    request_id: Option<RequestId>,
) -> Context {
    Context { entity, revision, now, request_id, origin: None }
}

/// How the entities of a kind behave.
#[must_use]
pub fn settings<E: EventSourced>(entity: &EntityRef<E>) -> &EntitySettings {
    entity.kind.settings()
}

/// The value that all entities of a kind share.
#[must_use]
pub fn shared<E: EventSourced>(entity: &EntityRef<E>) -> Arc<E> {
    entity.kind.rules.entity.clone()
}

/// All that an entity's journal has, the framework's events too, once this node has everything that was
/// committed before. Where it has no replica they come from another node, without epochs, tags, metadata and
/// the answers to requests.
///
/// # Errors
/// As [`EntityRef::history`].
pub async fn records<E: EventSourced>(entity: &EntityRef<E>) -> Result<Vec<EventRecord>, AskError> {
    let chunks: Vec<Vec<EventRecord>> = entity.records(Seq(1)).await?.try_collect().await?;
    Ok(chunks.concat())
}

/// The number of the entity's last event, and the state in memory, encoded: at the node that runs the
/// entity.
///
/// # Errors
/// As a command; [`AskError::NotOwner`] where another node runs it.
pub async fn state_bytes<E: EventSourced>(entity: &EntityRef<E>) -> Result<(Seq, Bytes), AskError> {
    let (last, state) = inspect(entity, |state, last| (last, encode_state::<E>(state))).await?;
    Ok((last, state.map_err(AskError::Codec)?))
}

/// A state as bytes.
///
/// # Errors
/// Where it does not encode.
pub fn encode_state<E: EventSourced>(state: &E::State) -> Result<Bytes, CodecError> {
    let encoded = postcard::to_allocvec(state).map(Bytes::from);
    let reason = |error: postcard::Error| error.to_string();
    encoded.map_err(|error| CodecError::Encode { name: "state".to_owned(), reason: reason(error) })
}

/// A state back from [`encode_state`].
///
/// # Errors
/// Where the bytes do not decode.
pub fn decode_state<E: EventSourced>(bytes: &[u8]) -> Result<E::State, CodecError> {
    postcard::from_bytes(bytes).map_err(|error| CodecError::Malformed {
        name: "state".to_owned(),
        version: 0,
        reason: error.to_string(),
    })
}
