//! A wrapper that records a sink's calls and injects faults.

use std::sync::{
    Arc, Mutex,
    atomic::{AtomicBool, Ordering::SeqCst},
};
use std::time::Duration;

use duractor::projection::{Batch, Resume, Sink, SinkError, Worker};
use tokio::time::sleep;

use super::tally::Added;

/// A switch that makes events with a negative amount fail.
#[derive(Clone, Default)]
pub(crate) struct Poison(Arc<AtomicBool>);

impl Poison {
    pub(crate) fn set(&self, is_on: bool) {
        self.0.store(is_on, SeqCst);
    }

    pub(crate) fn check(&self, event: &Added) -> Result<(), SinkError> {
        match event.amount < 0 && self.0.load(SeqCst) {
            true => Err(SinkError::rejected("the amount is negative")),
            false => Ok(()),
        }
    }
}

/// What a test shares with its taps.
#[derive(Default)]
pub(crate) struct Probe {
    pub(crate) poison: Poison,
    /// Makes the next batch seem to fail after it has committed.
    pub(crate) loses_reply: AtomicBool,
    /// Makes the activation of version 2 wait.
    pub(crate) holds_activation: AtomicBool,
    pub(crate) is_activating: AtomicBool,
    /// Every batch that committed, with its worker.
    pub(crate) applied: Mutex<Vec<(Batch<Added>, Worker)>>,
}

pub(super) struct Tap<S> {
    pub(super) sink: Arc<S>,
    pub(super) probe: Arc<Probe>,
    pub(super) checks_poison: bool,
}

impl<S: Sink<Added>> Sink<Added> for Tap<S> {
    fn is_local(&self) -> bool {
        self.sink.is_local()
    }

    async fn resume(&self, worker: &Worker) -> Result<Resume, SinkError> {
        self.sink.resume(worker).await
    }

    async fn apply(&self, batch: Batch<Added>, worker: &Worker) -> Result<(), SinkError> {
        if self.checks_poison {
            for event in batch.changes.iter().filter_map(|change| change.event()) {
                self.probe.poison.check(event)?;
            }
        }
        self.sink.apply(batch.clone(), worker).await?;
        self.probe.applied.lock().unwrap().push((batch, worker.clone()));
        match self.probe.loses_reply.swap(false, SeqCst) {
            true => Err(SinkError::unavailable("the reply was lost")),
            false => Ok(()),
        }
    }

    async fn flush(&self, worker: &Worker) -> Result<(), SinkError> {
        self.sink.flush(worker).await
    }

    async fn reset(&self, worker: &Worker) -> Result<(), SinkError> {
        self.sink.reset(worker).await
    }

    async fn activate(&self, worker: &Worker) -> Result<(), SinkError> {
        while worker.version() == 2 && self.probe.holds_activation.load(SeqCst) {
            self.probe.is_activating.store(true, SeqCst);
            sleep(Duration::from_millis(10)).await;
        }
        self.sink.activate(worker).await
    }

    async fn active_version(&self, worker: &Worker) -> Result<Option<u32>, SinkError> {
        self.sink.active_version(worker).await
    }

    async fn close(&self) {
        self.sink.close().await;
    }
}
