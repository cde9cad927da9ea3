//! Queries of events and states through a node.

use super::Node;
use crate::{
    entity::event_sourced::EventSourced,
    services::{
        query::{events::Events, selection::EventQuery, source::Source},
        scan::{States, states},
    },
};

impl Node {
    /// Streams the events that a query selects, from all shards and, by default, all tenants.
    ///
    /// The node reads its own replicas, and asks the owners of the other shards. The query's kinds
    /// need not be registered on this node. See [`Events`] for the order and the errors.
    pub fn events_of<V>(&self, query: EventQuery<V>) -> Events<V> {
        Events::new(Source::Node(self.shared.clone()), self.confine(query, EventQuery::tenant))
    }

    /// Streams the current state of every entity of a kind, in all tenants and in an arbitrary order.
    /// Deleted entities are left out.
    ///
    /// The shards' owners recover each state from storage, without activating its entity, and slow
    /// down while they are busy with commands. Each state includes everything that was committed
    /// before the scan began, but different entities are read at different times.
    ///
    /// # Errors
    ///
    /// An entity that cannot be recovered yields
    /// [`QueryError::UnreadableState`](crate::query::QueryError::UnreadableState), and the stream
    /// continues. Any other error ends it, such as a shard that does not reply for 12 seconds.
    ///
    /// # Examples
    ///
    /// ```
    /// # use duractor::prelude::*;
    /// use futures_util::TryStreamExt;
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/code/counter.rs"));
    ///
    /// # async fn example(node: &Node) -> Result<(), duractor::BoxError> {
    /// let mut counters = node.states::<Counter>();
    /// while let Some(counter) = counters.try_next().await? {
    ///     println!("{}: {:?}", counter.entity, counter.state);
    /// }
    /// # Ok(()) }
    /// # fn main() {}
    /// ```
    pub fn states<E: EventSourced>(&self) -> States<E::State> {
        let tenant = self.confine(None, |_, tenant| Some(tenant.clone()));
        states::<E>(self.shared.clone(), tenant.as_ref())
    }
}
