//! Hooks for the entity test kit, such as inspecting an entity's state. Not intended for
//! applications.

use std::sync::Arc;

use bytes::Bytes;
use duractor_journal::{EntityId, EventRecord, RequestId, Seq, Timestamp};
use futures_util::TryStreamExt;
use serde::Serialize;

#[cfg(feature = "planted")]
pub use crate::support::counted::take_visits;
pub use crate::{
    codec::command::{decode_reply, encode_reply},
    entity::{
        context::{note_seen, seen},
        golden::{from_hex, to_hex},
        system_state::{deletion::is_deletion, is_reserved},
    },
    support::coverage::{Marks, mark, replace_marks},
};
use crate::{
    codec::{CodecError, command::Command, event::Event, read_state},
    entity::{
        context::Context,
        effect::{Effect, Handle, ReplySource},
        error::AskError,
        event_sourced::EventSourced,
        settings::EntitySettings,
        state_machine::image,
        system_state::{Call, Reserved, SystemRequest, SystemState},
    },
    node::{Node, NodeBuilder},
    runtime::{entity_ref::EntityRef, system_commands},
    services::workflow,
};

/// Reads the state with a closure that is queued like a command.
///
/// The closure runs after earlier commands, and the result waits for the commit of the events that
/// it saw. This starts an entity that is not in memory, but does not reset the idle time of one
/// that is.
///
/// # Errors
///
/// Fails like an ask.
pub async fn inspect<E: EventSourced, T: Send + 'static>(
    entity: &EntityRef<E>,
    read: impl FnOnce(&E::State, Seq) -> T + Send + 'static,
) -> Result<T, AskError> {
    system_commands::inspect::<E, T>(&entity.kind, &entity.id, read).await
}

/// Returns whether the entity is in memory and accepts commands, or is about to.
#[must_use]
pub fn is_active<E: EventSourced>(entity: &EntityRef<E>) -> bool {
    entity.kind.find(&entity.id).is_some_and(|mailbox| mailbox.is_active())
}

/// Sets whether this thread replays workflows at every event, which exposes code that is not
/// deterministic. Returns the previous setting.
pub fn always_replay(is_on: bool) -> bool {
    workflow::always_replay(is_on)
}

/// Returns whether a node has registered this kind as a workflow.
#[must_use]
pub fn is_workflow(node: &Node, kind: &str) -> bool {
    let kind = node.inspect().shared.registry(kind);
    kind.is_some_and(|kind| kind.rules.entity.shapes().iter().any(|it| it.history.is_some()))
}

/// Starts an entity that is not in memory. Must be called on the node that runs the entity.
///
/// # Errors
///
/// Fails like [`state_bytes`], and with [`AskError::UnknownCommand`] if the kind is not registered.
pub async fn recover(node: &Node, id: &EntityId) -> Result<(), AskError> {
    let kind = node.inspect().shared.registry(id.kind());
    let kind = kind.ok_or_else(|| AskError::unknown_command(id.kind(), "recover"))?;
    system_commands::inspect_system_state(&kind, id, |_| ()).await
}

/// Ends an attempt's live output, so that its next value begins that of another attempt.
pub fn restart_output(attempt: &crate::activity::Attempt) {
    attempt.output.restart();
}

/// Configures a node for inspection only: its entities do no background work.
pub fn quiet(builder: NodeBuilder) -> NodeBuilder {
    builder.quiet()
}

/// Stops a node from publishing its metrics every second, which would dominate a test that advances
/// virtual time by weeks.
pub fn mute_metrics(node: &Node) {
    node.mute_metrics();
}

/// Stops a node from looking for idle entities and for steps of the wall clock for this long, so
/// that a paused clock jumps straight to the next timer or reminder.
pub fn pause_polling(node: &Node, time: std::time::Duration) {
    node.pause_polling(time);
}

/// Returns whether a record is one of the framework's own events.
#[must_use]
pub fn is_kept(record: &EventRecord) -> bool {
    is_reserved(&record.event.name)
}

/// The name of the event that deletes an entity.
pub const DELETED: &str = crate::entity::system_state::deletion::DELETED;

/// A stored command: its name, version and payload.
pub type Kept = (String, u16, Bytes);

/// Returns the receiver and the command if the record stores a delivery.
#[must_use]
pub fn delivery(record: &EventRecord) -> Option<(EntityId, Kept)> {
    match reserved(record)? {
        Reserved::Deliver { to, call, .. } => Some((to, kept(call))),
        _ => None,
    }
}

/// Returns the name, due time and command if the record stores a reminder.
#[must_use]
pub fn reminder(record: &EventRecord) -> Option<(String, Timestamp, Kept)> {
    match reserved(record)? {
        Reserved::Remind { name, due, call, .. } => Some((name, due, kept(call))),
        _ => None,
    }
}

/// Returns the input if the record stores a call to an activity.
#[must_use]
pub fn call(record: &EventRecord) -> Option<Kept> {
    match reserved(record)? {
        Reserved::Called { input, .. } => Some(kept(input)),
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

/// Like [`NodeBuilder::register`], for an entity value that successive nodes share.
pub fn register_shared<E: EventSourced>(builder: NodeBuilder, entity: Arc<E>) -> NodeBuilder {
    builder.register_arc(entity)
}

/// Encodes a state as a snapshot with an empty deduplication window.
///
/// # Errors
///
/// Returns an error if the state cannot be encoded.
pub fn snapshot_image<S: Serialize>(state: &S) -> Result<Bytes, CodecError> {
    let state = postcard::to_allocvec(state).map_err(|error| error.to_string());
    state
        .and_then(|state| image::encode(None, &state, &[], &SystemState::default()))
        .map_err(|error| CodecError::Encode { name: "state".to_owned(), reason: error })
}

/// The result of running a handler without a node.
pub struct Decided<E: EventSourced> {
    /// The events to persist.
    pub events: Vec<E::Event>,
    /// The reply as the journal stores it, or `None` if the command is stashed. It is empty if the
    /// command waits or uses unstored state, so that only a node can provide it.
    pub reply: Option<Bytes>,
    /// Whether the effect changes deliveries or reminders or deletes the entity, which is written
    /// as framework events.
    pub follow_ups: bool,
    /// Whether the effect is certain to write. Cancelling a reminder that does not exist writes
    /// nothing.
    pub writes: bool,
}

/// Runs an entity's handler on a state and returns the result without executing it.
///
/// # Errors
///
/// Returns an error if the state does not survive an encoding round trip, or the reply cannot be
/// encoded.
pub fn decide<E: Handle<C>, C: Command>(
    entity: &E,
    state: &E::State,
    command: C,
    context: &Context,
) -> Result<Decided<E>, CodecError> {
    let Effect { effect, reply: reply_result } = entity.handle(state, command, context);
    let follow_ups = !effect.requests.is_empty() || effect.delete;
    let writes = |request: &SystemRequest| {
        !matches!(request, SystemRequest::CancelReminder { .. } | SystemRequest::CancelCalls(_))
    };
    let writes = !effect.events.is_empty() || effect.requests.iter().any(writes);
    let events = effect.events.into_typed::<E::Event>();
    let reply = match reply_result {
        _ if context.unstored.is_used() => {
            return Ok(Decided { events, reply: Some(Bytes::new()), follow_ups, writes: false });
        }
        ReplySource::Ready(reply) => reply,
        ReplySource::From(reply) => {
            let mut after = decode_state::<E>(&encode_state::<E>(state)?)?;
            events.iter().for_each(|event| E::apply(&mut after, event));
            reply(&after)
        }
        ReplySource::Stashed(_) if effect.lookup.is_none() => {
            return Ok(Decided { events, reply: None, follow_ups, writes });
        }
        ReplySource::Stashed(_) | ReplySource::Elsewhere => {
            return Ok(Decided { events, reply: Some(Bytes::new()), follow_ups, writes });
        }
    };
    let reply = Some(encode_reply::<C>(&reply)?);
    Ok(Decided { events, reply, follow_ups, writes })
}

/// Creates a handler context.
#[must_use]
pub fn context(
    entity: EntityId,
    revision: Seq,
    now: Timestamp,
    request_id: Option<RequestId>,
) -> Context {
    Context { request_id, ..Context::new(entity, revision, now) }.with_noted_numbers()
}

/// Returns the settings of the entity's kind.
#[must_use]
pub fn settings<E: EventSourced>(entity: &EntityRef<E>) -> &EntitySettings {
    entity.kind.settings()
}

/// Returns the value that all entities of the kind share.
#[must_use]
pub fn shared<E: EventSourced>(entity: &EntityRef<E>) -> Arc<E> {
    entity.kind.rules.entity.typed::<E>().clone()
}

/// Returns all of an entity's records, including framework events, once this node has everything
/// committed before the call.
///
/// Without a local replica, the records come from another node and lack epochs, tags and stored
/// replies.
///
/// # Errors
///
/// See [`EntityRef::history`].
pub async fn records<E: EventSourced>(entity: &EntityRef<E>) -> Result<Vec<EventRecord>, AskError> {
    let chunks: Vec<Vec<EventRecord>> = entity.records(Seq(1), true).await?.try_collect().await?;
    Ok(chunks.concat())
}

/// Returns the sequence number of the entity's last event and its encoded in-memory state. Must be
/// called on the node that runs the entity.
///
/// # Errors
///
/// Fails like an ask, and with [`AskError::NotOwner`] if another node runs the entity.
pub async fn state_bytes<E: EventSourced>(entity: &EntityRef<E>) -> Result<(Seq, Bytes), AskError> {
    let (last, state) = inspect(entity, |state, last| (last, encode_state::<E>(state))).await?;
    Ok((last, state.map_err(AskError::Codec)?))
}

/// Encodes a state.
///
/// # Errors
///
/// Returns an error if the state cannot be encoded.
pub fn encode_state<E: EventSourced>(state: &E::State) -> Result<Bytes, CodecError> {
    let encoded = postcard::to_allocvec(state).map(Bytes::from);
    let reason = |error: postcard::Error| error.to_string();
    encoded.map_err(|error| CodecError::Encode { name: "state".to_owned(), reason: reason(error) })
}

/// Decodes a state encoded by [`encode_state`].
///
/// # Errors
///
/// Returns an error if the bytes cannot be decoded.
pub fn decode_state<E: EventSourced>(bytes: &[u8]) -> Result<E::State, CodecError> {
    let malformed = |reason| CodecError::Malformed { name: "state".to_owned(), version: 0, reason };
    read_state(bytes).map(|(state, _)| state).map_err(malformed)
}
