//! Queries about one entity: its earlier states, and its history for a client.

use std::time::Duration;

use duractor_journal::{EntityId, Seq};
use futures_util::{StreamExt, stream};
use serde::de::DeserializeOwned;

use super::{
    error::QueryError,
    source::{Source, unexpected},
    wire::{Body, Request, StateImage},
};
use crate::{
    codec::read_state,
    entity::{error::AskError, event_sourced::EventSourced, state_machine::image},
    runtime::{
        actor::past::{AsOf, NoState},
        entity_ref::EntityRef,
        history::Records,
    },
};

/// An entity's state at a point in its history. See [`EntityRef::state_as_of`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PastState<S> {
    /// The state. It is the default if the entity did not exist.
    pub state: S,
    /// The sequence number of the last event that the state includes, or 0 if there was none.
    pub revision: Seq,
    /// Whether the entity was [deleted](crate::Effect::delete) at that point.
    pub is_deleted: bool,
}

impl<E: EventSourced> EntityRef<E> {
    /// Returns the state that the entity had at a sequence number or a time. A point after its
    /// newest event gives the current state.
    ///
    /// The shard's owner replays the events from the newest snapshot before that point. It does not
    /// load the entity, which therefore continues to handle commands. For a time, it first reads
    /// the events since a snapshot that is at least an hour older, because timestamps need not be
    /// in order.
    ///
    /// # Errors
    ///
    /// - [`QueryError::EventsDeleted`] if the events that lead to that state are deleted, or the
    ///   entity has been [deleted](crate::Effect::delete) since.
    /// - [`QueryError::UnreadableState`] if one of them cannot be decoded or applied.
    /// - [`QueryError::Unavailable`] if the owner does not reply within the
    ///   [`ask_timeout`](crate::EntitySettings::ask_timeout).
    /// - [`QueryError::Failed`] with [`AskError::Erased`] if the entity was erased.
    pub async fn state_as_of(
        &self,
        point: impl Into<AsOf>,
    ) -> Result<PastState<E::State>, QueryError> {
        self.admit().map_err(QueryError::Failed)?;
        let source = Source::Node(self.kind.shared.clone());
        let settings = self.kind.settings();
        let found = state(&source, &self.id, point.into(), settings.ask_timeout).await?;
        check_version(&self.id, &found, settings.state_version)?;
        decode(&self.id, &found)
    }
}

/// Fetches an earlier state from the entity's owner.
pub(crate) async fn state(
    source: &Source,
    entity: &EntityId,
    point: AsOf,
    timeout: Duration,
) -> Result<StateImage, QueryError> {
    let shard = source.map().of(entity);
    let id = entity;
    let entity = entity.clone();
    let reply =
        source.ask_about(id, Request::State { entity: entity.clone(), point }, timeout).await;
    match reply.map_err(|error| QueryError::of_read(shard, error))?.body {
        Body::State(Ok(found)) => Ok(found),
        Body::State(Err(NoState::Deleted(deleted_to))) => {
            Err(QueryError::EventsDeleted { entity, deleted_to })
        }
        Body::State(Err(NoState::Unreadable(reason))) => {
            Err(QueryError::UnreadableState { entity, reason })
        }
        _ => Err(QueryError::of_read(shard, unexpected(shard))),
    }
}

/// Checks that a state from the entity's owner has this node's version.
pub(crate) fn check_version(
    entity: &EntityId,
    found: &StateImage,
    version: u16,
) -> Result<(), QueryError> {
    if found.version == version {
        return Ok(());
    }
    let reason = format!("its owner has version {} of the state", found.version);
    Err(QueryError::UnreadableState { entity: entity.clone(), reason })
}

pub(crate) fn decode<S: DeserializeOwned>(
    entity: &EntityId,
    found: &StateImage,
) -> Result<PastState<S>, QueryError> {
    let unreadable = |reason| QueryError::UnreadableState { entity: entity.clone(), reason };
    let parts = image::split(image::generation(&found.image).1).map_err(unreadable)?;
    match read_state(parts.state) {
        Ok((state, [])) => {
            Ok(PastState { state, revision: found.revision, is_deleted: found.is_deleted })
        }
        _ => Err(unreadable("its owner has another type of state".to_owned())),
    }
}

/// Streams the entity's records from its owner. The timeout applies to each chunk.
pub(crate) fn records(
    source: Source,
    entity: EntityId,
    (from, skips_earlier_lives): (Seq, bool),
    timeout: Duration,
) -> Records {
    let next = move |(from, skips_earlier_lives)| {
        let (source, entity) = (source.clone(), entity.clone());
        async move {
            let shard = source.map().of(&entity);
            let request = Request::History { entity: entity.clone(), from, skips_earlier_lives };
            let reply = source.ask_about(&entity, request, timeout).await;
            let reply = reply.map_err(|error| error.into_read(shard))?;
            let records = reply.body.into_page().ok_or_else(|| unexpected(shard))?.records;
            let next = records.last().map(|last| last.seq.next());
            Ok::<_, AskError>(next.map(|next| (records, (next, false))))
        }
    };
    stream::try_unfold((from, skips_earlier_lives), next).boxed()
}
