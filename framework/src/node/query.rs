//! Event queries through a node.

use super::Node;
use crate::services::query::{events::Events, selection::EventQuery, source::Source};

impl Node {
    /// Streams the events that a query selects, from all shards and, by default, all tenants.
    ///
    /// The node reads its own replicas, and asks the owners of the other shards. The query's kinds
    /// need not be registered on this node. See [`Events`] for the order and the errors.
    pub fn events_of<V>(&self, query: EventQuery<V>) -> Events<V> {
        Events::new(Source::Node(self.shared.clone()), self.confine(query, EventQuery::tenant))
    }
}
