//! Access to a node's parts and lifecycle, for tools that run beside it.

use std::sync::{Arc, OnceLock};

use duractor_journal::{Env, Journal};
use tokio::sync::Notify;

use super::Node;
use crate::{
    cluster::{Cluster, model::readiness::NotReady},
    entity::error::AskError,
    support::task::until,
};

/// How far the node's shutdown has progressed.
#[derive(Default)]
pub(super) struct Lifecycle {
    stopping: OnceLock<()>,
    stopped: OnceLock<()>,
    changed: Notify,
}

impl Lifecycle {
    pub(super) fn begin_stop(&self) {
        self.stopping.get_or_init(|| ());
        self.changed.notify_waiters();
    }

    pub(super) fn finish_stop(&self) {
        self.stopped.get_or_init(|| ());
        self.begin_stop();
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.get().is_some()
    }

    pub(super) async fn stopping(&self) {
        until(&self.changed, || self.stopping.get().copied()).await;
    }
}

impl Node {
    /// Returns the node's journal.
    #[must_use]
    pub fn journal(&self) -> Arc<dyn Journal> {
        self.shared.journal.clone()
    }

    /// Returns the node's injected dependencies.
    #[must_use]
    pub fn env(&self) -> &Env {
        &self.shared.env
    }

    /// Checks that the node accepts commands and that its shutdown has not begun.
    ///
    /// # Errors
    ///
    /// Returns [`AskError::ShuttingDown`], or the failure that stopped the node.
    pub fn check_running(&self) -> Result<(), AskError> {
        self.shared.check_open()?;
        self.lifecycle.stopping.get().map_or(Ok(()), |()| Err(AskError::ShuttingDown))
    }

    /// Checks that this node is caught up and can serve. Use it for a readiness probe, and to
    /// decide when a rolling restart may stop the next node. It does no I/O.
    ///
    /// A cluster node becomes ready once its replicas have caught up with their leaders, and a node
    /// that started with an empty disk once it also has its share of replicas. It does not wait for
    /// shards that are unavailable. It then stays ready through elections and failures of other
    /// nodes, until it is cut off, removed or stopped, or its log fails. A standalone node is ready
    /// while it runs.
    ///
    /// # Errors
    ///
    /// Returns the reason why the node is not ready.
    pub fn readiness(&self) -> Result<(), NotReady> {
        match self.check_running() {
            Ok(()) => self.cluster().map_or(Ok(()), Cluster::readiness),
            Err(AskError::NodeFailed { .. }) => Err(NotReady::Failed),
            Err(_) => Err(NotReady::Stopping),
        }
    }

    /// Waits until [`shutdown`](Self::shutdown) or [`kill`](Self::kill) has been called.
    pub async fn stopping(&self) {
        self.lifecycle.stopping().await;
    }

    /// Waits until [`shutdown`](Self::shutdown) or [`kill`](Self::kill) has completed.
    pub async fn stopped(&self) {
        until(&self.lifecycle.changed, || self.lifecycle.stopped.get().copied()).await;
    }
}
