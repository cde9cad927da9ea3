//! Storing the checkpoint of a running attempt with its call.

use std::time::Duration;

use tokio::time::sleep;

use super::signals::Signals;
use crate::{
    entity::system_state::{Reserved, SystemState},
    runtime::{
        actor::work::CallWork,
        system_commands::{change, writing},
    },
};

/// How often a changed checkpoint is stored, and how often after an interruption, which announces
/// that the attempt may be dropped.
const INTERVAL: Duration = Duration::from_secs(5);
const INTERRUPTED_INTERVAL: Duration = Duration::from_millis(250);

/// Stores the checkpoint as it changes. Never returns.
pub(super) async fn keep_saving<T>(work: &CallWork, signals: &Signals) -> T {
    loop {
        tokio::select! {
            biased;
            () = signals.is_interrupted() => sleep(INTERRUPTED_INTERVAL).await,
            () = sleep(INTERVAL) => {}
        }
        save(work, signals).await;
    }
}

/// Stores the checkpoint if it has changed. If that fails, the next attempt gets an earlier one.
pub(super) async fn save(work: &CallWork, signals: &Signals) {
    let CallWork { mailbox, number, .. } = work;
    let Some(value) = signals.unsaved() else { return };
    let (number, stored) = (*number, value.clone());
    let decide = move |meta: &SystemState| {
        let event = Reserved::CallCheckpointed { number, value: stored };
        meta.calls().contains_key(&number).then(|| writing(event))
    };
    match change(&mailbox.kind, &mailbox.id, decide).await {
        Ok(_) => signals.saved(value),
        Err(error) => tracing::debug!(entity = %mailbox.id, %error, "failed to store a checkpoint"),
    }
}
