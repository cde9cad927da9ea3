//! Access to a node's parts and lifecycle, for tools that run beside it.

use std::sync::{Arc, OnceLock};

use duractor_journal::{Env, Journal};
use tokio::sync::Notify;

use super::Node;
use crate::{entity::error::AskError, support::task::until};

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

    /// Waits until [`shutdown`](Self::shutdown) or [`kill`](Self::kill) has been called.
    pub async fn stopping(&self) {
        until(&self.lifecycle.changed, || self.lifecycle.stopping.get().copied()).await;
    }

    /// Waits until [`shutdown`](Self::shutdown) or [`kill`](Self::kill) has completed.
    pub async fn stopped(&self) {
        until(&self.lifecycle.changed, || self.lifecycle.stopped.get().copied()).await;
    }
}
