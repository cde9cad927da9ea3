//! An activity's access to its node.

use std::future::pending;

use super::{Node, assemble::Running};
use crate::services::activity::Attempt;

impl Attempt {
    /// Returns the node that runs this attempt, to send commands or run queries. This waits only
    /// while the node is starting.
    ///
    /// [`Node::entity`] addresses the default tenant. For the caller's tenant, pass
    /// `Tenant::of(attempt.entity())` to [`Node::tenant`].
    pub async fn node(&self) -> Node {
        match self.node.wait().await.upgrade().and_then(|it| it.downcast::<Running>().ok()) {
            Some(running) => running.0.clone(),
            // The node has stopped, and is about to drop the attempt.
            None => pending().await,
        }
    }
}
