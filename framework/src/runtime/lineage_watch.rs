//! A node's copy of the lineage, and waiting for it.
//!
//! A cluster node can start before its replica of shard 0 has the record. A shard's writer epoch
//! shows whether there is one to wait for, so nothing ever waits in the original lineage.

use std::sync::atomic::{AtomicBool, Ordering};

use duractor_journal::Term;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{
    cluster::model::lineage::{LineageState, is_of_later_lineage},
    support::task::until,
};

#[derive(Default)]
pub(crate) struct LineageWatch {
    state: Mutex<LineageState>,
    /// Whether `state` has the current lineage.
    is_known: AtomicBool,
    /// Whether the lineage is known and its work is not paused. Nothing changes after that.
    is_settled: AtomicBool,
    changed: Notify,
}

impl LineageWatch {
    pub(crate) fn state(&self) -> LineageState {
        *self.state.lock()
    }

    pub(crate) fn is_known(&self) -> bool {
        self.is_known.load(Ordering::Acquire)
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.is_settled.load(Ordering::Acquire)
    }

    /// Stores a state that was read. `is_current` means that no later lineage can be recorded.
    pub(crate) fn update(&self, state: LineageState, is_current: bool) {
        let mut known = self.state.lock();
        if !self.is_settled() {
            *known = state;
            self.is_known.fetch_or(is_current, Ordering::Release);
            self.is_settled.store(is_current && !state.paused, Ordering::Release);
        }
        drop(known);
        self.changed.notify_waiters();
    }

    /// Waits until the lineage of a writer epoch is known.
    pub(crate) async fn known(&self, epoch: Term) {
        if is_of_later_lineage(epoch) {
            self.current().await;
        }
    }

    /// Waits until the lineage is known.
    pub(crate) async fn current(&self) {
        until(&self.changed, || self.is_known().then_some(())).await;
    }

    /// Returns whether deliveries, reminders and schedules must wait, in a shard that this node
    /// owns under this epoch.
    pub(crate) fn holds_work(&self, epoch: Option<Term>) -> bool {
        !self.is_settled() && epoch.is_none_or(is_of_later_lineage)
    }

    /// Waits until work is known not to be paused.
    pub(crate) async fn settled(&self) {
        until(&self.changed, || self.is_settled().then_some(())).await;
    }
}
