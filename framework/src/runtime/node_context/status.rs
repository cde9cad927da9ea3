//! Whether the node accepts commands, and the work that its shutdown waits for.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use tokio::sync::Notify;

use crate::{entity::error::AskError, support::task::until};

/// The node's lifecycle status. Flags are set once and never cleared.
#[derive(Default)]
pub(crate) struct Status {
    /// The node is shutting down.
    closing: OnceLock<()>,
    /// The node was stopped as if its process had died.
    killed: OnceLock<()>,
    /// The journal stopped permanently, with this cause.
    failed: OnceLock<Arc<str>>,
    /// The number of entities in memory plus the tasks that work for them.
    busy: AtomicUsize,
    /// Notified when `busy` drops to 0.
    quiet: Notify,
    /// Notified when the node stops accepting commands.
    closed: Notify,
    /// Notified once, when the node fails or is down.
    pub(crate) failing: Notify,
}

impl Status {
    /// Checks that the node accepts commands.
    pub(crate) fn check_open(&self) -> Result<(), AskError> {
        self.closed_error().map_or(Ok(()), Err)
    }

    /// Returns the reason why the node rejects commands, or `None` if it accepts them.
    pub(crate) fn closed_error(&self) -> Option<AskError> {
        if let Some(cause) = self.failed.get() {
            return Some(AskError::NodeFailed { cause: cause.clone() });
        }
        self.closing.get().map(|()| AskError::ShuttingDown)
    }

    /// Returns whether the node has been shut down or killed, or is about to be.
    pub(crate) fn is_closing(&self) -> bool {
        self.closing.get().is_some()
    }

    /// Stops accepting commands. Returns `false` if the node was already closed.
    pub(crate) fn close(&self) -> bool {
        let first = self.closing.set(()).is_ok();
        self.closed.notify_waiters();
        first
    }

    /// Stops the node as if its process had died, abandoning work in progress.
    pub(crate) fn kill(&self) {
        // The node may already have been killed.
        let _ = self.killed.set(());
        self.close();
    }

    pub(crate) fn was_killed(&self) -> bool {
        self.killed.get().is_some()
    }

    /// Waits until the node is killed.
    pub(crate) async fn killed(&self) {
        until(&self.closed, || self.killed.get().copied()).await;
    }

    /// Waits until the node stops accepting commands.
    pub(crate) async fn closing(&self) {
        until(&self.closed, || self.closed_error().map(drop)).await;
    }

    /// Stops accepting commands because of a permanent `problem`, and notifies the root actor.
    pub(super) fn fail(&self, problem: &str, cause: &str) {
        if self.failed.set(cause.into()).is_ok() {
            tracing::error!(cause, "{problem}; stopping the node");
            self.closed.notify_waiters();
            self.failing.notify_one();
        }
    }

    /// Returns whether the journal stopped permanently. If so, other nodes will soon own this
    /// node's shards, regardless of its local state.
    pub(crate) fn has_failed(&self) -> bool {
        self.failed.get().is_some()
    }

    pub(super) async fn failed(&self) {
        until(&self.closed, || self.has_failed().then_some(())).await;
    }

    /// Registers an entity or a task that shutdown must wait for.
    pub(crate) fn enter(&self) {
        self.busy.fetch_add(1, SeqCst);
    }

    /// Unregisters an entity or a task.
    pub(crate) fn leave(&self) {
        if self.busy.fetch_sub(1, SeqCst) == 1 {
            self.quiet.notify_waiters();
        }
    }

    /// Waits until no entity is in memory and no task works for one. Returns `false` if that takes
    /// longer than `limit`.
    pub(crate) async fn quiet(&self, limit: Duration) -> bool {
        let quiet = until(&self.quiet, || (self.busy.load(SeqCst) == 0).then_some(()));
        tokio::time::timeout(limit, quiet).await.is_ok()
    }
}
