//! The signals between a running attempt and its node: heartbeats, checkpoints and interruptions.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{sync::Notify, time::timeout};

use crate::support::task::until;

/// The reason why an attempt should stop early. See
/// [`Attempt::interrupted`](super::Attempt::interrupted).
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Interruption {
    /// The entity or workflow cancelled the call, or an operator failed it or terminated the run.
    #[error("the call was cancelled")]
    Cancelled,
    /// The node is shutting down, and waits for the attempt only during the
    /// [grace period](super::ActivitySettings::shutdown_grace).
    #[error("the node is shutting down")]
    ShuttingDown,
    /// The attempt's future has returned or was dropped, for example after a timeout or a move of
    /// the shard. Only a task or thread that the attempt has spawned can see this.
    #[error("the attempt has ended")]
    Ended,
    /// The entity's shard is about to move or split, as in a drain. That waits for the attempt only
    /// during the [grace period](super::ActivitySettings::shutdown_grace).
    #[error("the shard is moving")]
    Moving,
}

/// The signals of one attempt.
#[derive(Debug, Default)]
pub(super) struct Signals {
    heartbeat: Notify,
    interruption: OnceLock<Interruption>,
    interrupted: Notify,
    /// Whether the attempt has learned of its interruption.
    is_seen: AtomicBool,
    checkpoint: Mutex<Checkpoint>,
}

#[derive(Debug, Default)]
struct Checkpoint {
    newest: Option<Bytes>,
    saved: Option<Bytes>,
}

impl Signals {
    pub(super) fn new(saved: Option<Bytes>) -> Self {
        let checkpoint = Mutex::new(Checkpoint { newest: saved.clone(), saved });
        Self { checkpoint, ..Self::default() }
    }

    pub(super) fn checkpoint(&self) -> Option<Bytes> {
        self.checkpoint.lock().newest.clone()
    }

    pub(super) fn set_checkpoint(&self, value: Bytes) {
        self.checkpoint.lock().newest = Some(value);
    }

    /// Returns the checkpoint unless it is stored.
    pub(super) fn unsaved(&self) -> Option<Bytes> {
        let Checkpoint { newest, saved } = &*self.checkpoint.lock();
        newest.clone().filter(|_| newest != saved)
    }

    pub(super) fn saved(&self, value: Bytes) {
        self.checkpoint.lock().saved = Some(value);
    }

    pub(super) fn heartbeat(&self) {
        self.heartbeat.notify_one();
    }

    /// Waits until there has been no heartbeat for `limit`, and returns it.
    pub(super) async fn silence(&self, limit: Option<Duration>) -> Duration {
        let Some(limit) = limit else { return std::future::pending().await };
        while timeout(limit, self.heartbeat.notified()).await.is_ok() {}
        limit
    }

    /// Interrupts the attempt. The first reason stays.
    pub(super) fn interrupt(&self, reason: Interruption) {
        if self.interruption.set(reason).is_ok() {
            self.interrupted.notify_waiters();
        }
    }

    pub(super) fn interruption(&self) -> Option<Interruption> {
        self.interruption.get().copied().inspect(|_| self.is_seen.store(true, SeqCst))
    }

    pub(super) async fn interrupted(&self) -> Interruption {
        until(&self.interrupted, || self.interruption()).await
    }

    /// Waits for an interruption on the node's behalf, so that the attempt has not seen it.
    pub(super) async fn is_interrupted(&self) {
        until(&self.interrupted, || self.interruption.get().map(drop)).await;
    }

    /// Returns the interruption if the attempt has learned of it.
    pub(super) fn seen(&self) -> Option<Interruption> {
        self.interruption.get().copied().filter(|_| self.is_seen.load(SeqCst))
    }
}

/// A guard that signals [`Interruption::Ended`] when it is dropped.
pub(super) struct EndOnDrop<'a>(pub(super) &'a Signals);

impl Drop for EndOnDrop<'_> {
    fn drop(&mut self) {
        self.0.interrupt(Interruption::Ended);
    }
}
