//! The access of activities, singletons and schedules to their node.

use std::future::pending;

use duractor_journal::Tenant;

use super::{Node, assemble::Running};
use crate::{
    runtime::node_context::NodeSlot,
    services::{activity::Attempt, schedule::Occurrence, singleton::Singleton},
};

async fn running(slot: &NodeSlot, tenant: Tenant) -> Node {
    match slot.wait().await.upgrade().and_then(|it| it.downcast::<Running>().ok()) {
        Some(running) => running.0.within(tenant),
        // The node has stopped, and is about to drop the caller.
        None => pending().await,
    }
}

impl Attempt {
    /// Returns the node that runs this attempt, to send commands or run queries. This waits only
    /// while the node is starting.
    ///
    /// If the caller belongs to a named tenant, the node's entities, keys, stores, locks, event
    /// queries, exports and imports are those of that tenant. [`Node::tenant`] reaches another.
    pub async fn node(&self) -> Node {
        running(&self.node, Tenant::of(self.entity())).await
    }
}

impl Singleton {
    /// Returns the node that runs the singleton, for example to list entities or run queries. This
    /// waits only while the node is starting.
    pub async fn node(&self) -> Node {
        running(&self.node_slot(), Tenant::DEFAULT).await
    }
}

impl Occurrence {
    /// Returns the node that runs the occurrence, like [`Singleton::node`].
    pub async fn node(&self) -> Node {
        self.singleton().node().await
    }
}
