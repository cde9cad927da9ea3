//! Watching from a client.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use duractor_journal::{EntityId, ShardId};
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::{ASK_TIMEOUT, ClientRef, Inner};
use crate::{
    codec::{
        Shape,
        catalog::{Declared, Role, Subject},
        command::Command,
        declare::declared,
    },
    entity::{
        erased_effect::Options, error::AskError, event_sourced::EventSourced, shapes,
        system_state::is_reserved,
    },
    services::{
        query::{change::Change, entity::PastState},
        watch::{
            Source, Watch,
            reader::{Connection, Limits},
            wire::{Body, Read, Reply},
        },
    },
    sharding::router::{Outgoing, decode_remote_reply},
    support::{stream_budget::StreamBudget, task::deadline},
};

impl<E: EventSourced> ClientRef<E> {
    /// Streams the entity's committed events, like [`EntityRef::watch`](crate::EntityRef::watch).
    ///
    /// If the client's event types would misread those of the cluster, the stream fails with
    /// [`AskError::Codec`].
    pub fn watch(&self) -> Watch<Change<E::Event>> {
        Watch::events::<E>(self.connection(shapes::events::<E>()))
    }

    /// Streams the entity's committed state, like
    /// [`EntityRef::watch_state`](crate::EntityRef::watch_state).
    ///
    /// If the client's state type would misread that of the cluster, the stream fails with
    /// [`AskError::Codec`].
    pub fn watch_state(&self) -> Watch<PastState<E::State>> {
        Watch::states(self.connection(Vec::new()), None)
    }

    pub(super) fn connection(&self, events: Vec<Declared>) -> Arc<dyn Connection> {
        let inner = self.client.inner.clone();
        Arc::new(Watched { inner, id: self.id.clone(), events, state: Shape::of::<E::State> })
    }
}

impl<E: EventSourced> From<&ClientRef<E>> for Source {
    fn from(entity: &ClientRef<E>) -> Self {
        Self(entity.connection(Vec::new()))
    }
}

/// An entity, and the shapes with which the client decodes its data.
struct Watched {
    inner: Arc<Inner>,
    id: EntityId,
    events: Vec<Declared>,
    state: fn() -> Shape,
}

impl Watched {
    async fn check_reads(&self, shapes: &[Declared]) -> Result<(), AskError> {
        self.inner.shapes.check_reads(shapes, self.shard(), deadline(ASK_TIMEOUT)).await
    }
}

impl Connection for Watched {
    fn entity(&self) -> &EntityId {
        &self.id
    }

    fn shard(&self) -> ShardId {
        self.inner.map.of(&self.id)
    }

    fn limits(&self) -> &Limits {
        &self.inner.watches
    }

    fn budget(&self) -> &Arc<StreamBudget> {
        &self.inner.streams
    }

    fn admit(&self) -> Result<Duration, AskError> {
        match is_reserved(self.id.kind()) {
            true => Err(AskError::unknown_command(self.id.kind(), Read::NAME)),
            false => Ok(ASK_TIMEOUT),
        }
    }

    fn closed_error(&self) -> Option<AskError> {
        self.inner.closed.load(Relaxed).then_some(AskError::ShuttingDown)
    }

    fn ask(&self, read: Read, tries: (bool, Instant)) -> BoxFuture<'_, Result<Reply, AskError>> {
        Box::pin(async move {
            let payload = read.encode_oldest().map_err(AskError::Codec)?;
            let options = Options::default();
            let outgoing = Outgoing::of::<Read>(&self.id, &payload, &options);
            let reply = self.inner.send(&outgoing, None, tries).await?;
            let reply = decode_remote_reply::<Read>(reply)?;
            match &reply.body {
                Body::Records(records, _) if !records.is_empty() => {
                    self.check_reads(&self.events).await?;
                }
                Body::State(state) => {
                    let subject = Subject::State { version: state.version };
                    let own = declared(self.id.kind(), subject, (self.state)(), Role::CachedState);
                    self.check_reads(&[own]).await?;
                }
                _ => {}
            }
            Ok(reply)
        })
    }
}
