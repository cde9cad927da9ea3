//! An activity's access to its node.

use std::future::pending;

use duractor_journal::Tenant;

use super::{Node, assemble::Running};
use crate::services::activity::Attempt;

impl Attempt {
    /// Returns the node that runs this attempt, to send commands or run queries. This waits only
    /// while the node is starting.
    ///
    /// If the caller belongs to a named tenant, the node's entities, keys, stores, locks, event
    /// queries, exports and imports are those of that tenant. [`Node::tenant`] reaches another.
    pub async fn node(&self) -> Node {
        match self.node.wait().await.upgrade().and_then(|it| it.downcast::<Running>().ok()) {
            Some(running) => running.0.within(Tenant::of(self.entity())),
            // The node has stopped, and is about to drop the attempt.
            None => pending().await,
        }
    }
}
