//! A client's queries: event streams, histories and earlier states.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use duractor_journal::{EntityId, Seq};
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::{ASK_TIMEOUT, Client, ClientRef, Inner};
use crate::{
    codec::{
        Shape,
        catalog::{Declared, Role, Subject},
        command::Command,
        declare::declared,
        json::Json,
    },
    entity::{
        error::AskError, event_sourced::EventSourced, metadata::Metadata, shapes,
        system_state::is_reserved,
    },
    runtime::{
        actor::past::AsOf,
        history::{self, RecordedEvent, Records},
    },
    services::query::{
        entity::{self, PastState},
        error::QueryError,
        events::Events,
        selection::EventQuery,
        source::{Remote, Source},
        wire::{ClientRead, Reply, Request},
    },
    support::{stream_budget::StreamBudget, task::deadline},
};

impl Client {
    /// Streams the events that a query selects, like [`Node::events_of`](crate::Node::events_of).
    ///
    /// The events come from the shards' owners. If the client's event types would misread those of
    /// the cluster, the stream fails with [`AskError::Codec`].
    pub fn events_of<V>(&self, query: EventQuery<V>) -> Events<V> {
        let shapes = query.kinds.iter().flat_map(|kind| (kind.shapes)()).collect();
        Events::new(source(&self.inner, shapes), query)
    }
}

impl<E: EventSourced> ClientRef<E> {
    /// Returns up to `max` of the entity's events, starting at sequence number `from`, like
    /// [`EntityRef::history`](crate::EntityRef::history).
    ///
    /// # Errors
    ///
    /// - [`AskError::Codec`] if an event cannot be decoded.
    /// - [`AskError::Unavailable`] or a similar error if the owner does not reply within 5 seconds.
    pub async fn history(
        &self,
        from: Seq,
        max: u64,
    ) -> Result<Vec<RecordedEvent<E::Event>>, AskError> {
        history::read(self.records(from)?, max).await
    }

    /// Returns the [`history`](Self::history) with each event's metadata.
    ///
    /// # Errors
    ///
    /// See [`history`](Self::history).
    pub async fn history_with_metadata(
        &self,
        from: Seq,
        max: u64,
    ) -> Result<Vec<(RecordedEvent<E::Event>, Metadata)>, AskError> {
        history::read_with_metadata(self.records(from)?, max).await
    }

    /// Returns the state that the entity had at a sequence number or a time, like
    /// [`EntityRef::state_as_of`](crate::EntityRef::state_as_of).
    ///
    /// # Errors
    ///
    /// The same as on a node, with a timeout of 5 seconds. If the client's state type would misread
    /// that of the cluster, this fails with [`AskError::Codec`].
    pub async fn state_as_of(
        &self,
        point: impl Into<AsOf>,
    ) -> Result<PastState<E::State>, QueryError> {
        let source = self.source(Vec::new())?;
        let point = point.into();
        let found = entity::state(&source, &self.id, point, ASK_TIMEOUT).await?;
        let subject = Subject::State { version: found.version };
        let own = declared(E::KIND, subject, Shape::of::<E::State>(), Role::CachedState);
        let shard = self.client.inner.map.of(&self.id);
        self.client.inner.shapes.check_reads(&[own], shard, deadline(ASK_TIMEOUT)).await?;
        entity::decode(&self.id, &found)
    }

    fn records(&self, from: Seq) -> Result<Records, AskError> {
        Ok(entity::records(
            self.source(shapes::events::<E>())?,
            self.id.clone(),
            (from, true),
            ASK_TIMEOUT,
        ))
    }

    fn source(&self, shapes: Vec<Declared>) -> Result<Source, AskError> {
        if is_reserved(E::KIND) {
            return Err(AskError::unknown_command(E::KIND, ClientRead::NAME));
        }
        Ok(source(&self.client.inner, shapes))
    }
}

pub(super) fn source(inner: &Arc<Inner>, shapes: Vec<Declared>) -> Source {
    Source::Client(Arc::new(Reads { inner: inner.clone(), shapes }))
}

/// A connection for reading data that will be decoded with these shapes.
struct Reads {
    inner: Arc<Inner>,
    shapes: Vec<Declared>,
}

impl Remote for Reads {
    fn map(&self) -> &duractor_journal::SharedShardMap {
        &self.inner.map
    }

    fn is_closed(&self) -> bool {
        self.inner.closed.load(Relaxed)
    }

    fn budget(&self) -> &Arc<StreamBudget> {
        &self.inner.streams
    }

    fn ask<'a>(
        &'a self,
        entity: &'a EntityId,
        request: Request,
        until: Instant,
    ) -> BoxFuture<'a, Result<Reply, AskError>> {
        Box::pin(async move {
            let has_records = !matches!(request, Request::End | Request::State { .. });
            let reply =
                self.inner.request(entity, ClientRead { request: Json(request) }, until).await?;
            if has_records {
                let shard = self.map().of(entity);
                self.inner.shapes.check_reads(&self.shapes, shard, deadline(ASK_TIMEOUT)).await?;
            }
            Ok(reply)
        })
    }
}
