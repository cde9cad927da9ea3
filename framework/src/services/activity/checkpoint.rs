//! Storing the checkpoint of a running attempt with its call.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::signals::Signals;
use crate::{
    entity::{
        context::Context,
        erased::{DynEntity, DynState},
        erased_effect::ErasedEffect,
        system_state::{Reserved, SystemRequest, SystemState},
    },
    runtime::{
        actor::work::CallWork,
        system_commands::{SystemCommand, offer},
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
    let command = Save { number: *number, value: Some(value.clone()) };
    match async { offer(&mailbox.kind, &mailbox.id, command, None)?.await }.await {
        Ok(()) => signals.saved(value),
        Err(error) => tracing::debug!(entity = %mailbox.id, %error, "failed to store a checkpoint"),
    }
}

struct Save {
    number: u64,
    value: Option<Bytes>,
}

impl SystemCommand for Save {
    type Reply = ();
    const NAME: &'static str = "(checkpoint)";
    const IS_MANAGEMENT: bool = true;
    const IS_USE: bool = false;

    fn inspect(&mut self, meta: &SystemState) {
        self.value.take_if(|_| !meta.calls().contains_key(&self.number));
    }

    fn handle(&mut self, _: &dyn DynEntity, _: &dyn DynState, _: &Context) -> ErasedEffect {
        let number = self.number;
        let event = self.value.take().map(|value| Reserved::CallCheckpointed { number, value });
        let requests = Vec::from_iter(event.map(SystemRequest::Write));
        ErasedEffect { requests, ..ErasedEffect::default() }
    }

    fn reply(self) -> Option<()> {
        Some(())
    }
}
