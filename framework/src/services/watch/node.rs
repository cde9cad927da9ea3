//! Watching from a node.

use std::{sync::Arc, time::Duration};

use duractor_journal::{EntityId, ShardId};
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::{
    live::Source,
    reader::{Connection, Limits},
    stream::Watch,
    wire::{Read, Reply},
};
use crate::{
    entity::{error::AskError, event_sourced::EventSourced},
    runtime::{dispatch, entity_ref::EntityRef},
    services::query::{change::Change, entity::PastState},
    support::stream_budget::StreamBudget,
};

impl<E: EventSourced> EntityRef<E> {
    /// Streams the entity's committed events and deletions in order: first the stored ones, and
    /// then each new one. Use [`Watch::after`] or [`Watch::starting_now`] to start elsewhere.
    /// If the entity has been [deleted](crate::Effect::delete), a watch starts no earlier than its
    /// latest deletion.
    ///
    /// The entity need not exist, and is neither loaded nor kept in memory. See [`Watch`] for the
    /// errors.
    ///
    /// # Examples
    ///
    /// ```
    /// # use duractor::{prelude::*, query::QueryError};
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/code/counter.rs"));
    /// use futures_util::TryStreamExt;
    ///
    /// # async fn example(node: &Node) -> Result<(), QueryError> {
    /// let mut changes = node.entity::<Counter>("visits")?.watch();
    /// while let Some(change) = changes.try_next().await? {
    ///     println!("event {}", change.seq);
    /// }
    /// # Ok(()) }
    /// # fn main() {}
    /// ```
    pub fn watch(&self) -> Watch<Change<E::Event>> {
        Watch::events::<E>(Arc::new(self.clone()))
    }

    /// Streams the entity's committed state: first the current one, and then the newest after each
    /// change. A consumer that is slower than the entity skips states.
    ///
    /// An entity without events has the default state. See [`Watch`] for the errors.
    pub fn watch_state(&self) -> Watch<PastState<E::State>> {
        Watch::states(Arc::new(self.clone()), Some(self.kind.settings().state_version))
    }
}

impl<E: EventSourced> From<&EntityRef<E>> for Source {
    fn from(entity: &EntityRef<E>) -> Self {
        Self(Arc::new(entity.clone()))
    }
}

impl<E: EventSourced> Connection for EntityRef<E> {
    fn entity(&self) -> &EntityId {
        &self.id
    }

    fn shard(&self) -> ShardId {
        self.kind.shared.map.of(&self.id)
    }

    fn limits(&self) -> &Limits {
        self.kind.shared.state()
    }

    fn budget(&self) -> &Arc<StreamBudget> {
        &self.kind.shared.capacity.memory.streams
    }

    fn admit(&self) -> Result<Duration, AskError> {
        EntityRef::admit(self).map(|()| self.kind.settings().ask_timeout)
    }

    fn closed_error(&self) -> Option<AskError> {
        self.kind.shared.status.closed_error()
    }

    fn ask(&self, read: Read, tries: (bool, Instant)) -> BoxFuture<'_, Result<Reply, AskError>> {
        let shared = &self.kind.shared;
        Box::pin(async move {
            tokio::select! {
                biased;
                () = shared.status.closing() => Err(AskError::ShuttingDown),
                reply = dispatch::ask(shared, &self.id, &read, tries) => reply,
            }
        })
    }
}
