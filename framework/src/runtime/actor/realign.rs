//! The background work item that moves a repeating reminder back after the wall clock went back.
//!
//! The move is an ordinary `Remind` event, so it survives restarts and every release can replay it.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::work::{Backoff, RETRY_MIN};
use crate::{
    codec::CodecError,
    entity::{
        context::Context,
        erased::{DynEntity, DynState},
        erased_effect::{Completion, Envelope, ErasedEffect, Options, Sent},
        error::AskError,
        system_state::{Reserved, SystemRequest, SystemState},
    },
    runtime::{
        mailbox::{Mailbox, WorkOutcome},
        node_context::NodeContext,
        system_commands::{not_stored, tell},
    },
};

const NAME: &str = "(realign)";

/// Moves one of the entity's repeating reminders that is ahead of the clock, retrying until that is
/// committed.
pub(super) async fn realign(mailbox: Arc<Mailbox>) -> WorkOutcome {
    let mut backoff = Backoff(RETRY_MIN);
    loop {
        let (done, result) = oneshot::channel();
        let (shared, options) = (mailbox.kind.shared.clone(), Options::default());
        let command = Realign { shared, event: None, options, error: None, done };
        let result = match mailbox.kind.offer(&mailbox.id, Box::new(command)) {
            Ok(()) => result.await.unwrap_or(Err(AskError::ShuttingDown)),
            Err(rejected) => Err(rejected.into()),
        };
        let Err(error) = result else { return WorkOutcome::Ended };
        if mailbox.kind.shared.closed_error().is_some() {
            return WorkOutcome::Ended;
        }
        tracing::debug!(entity = %mailbox.id, %error, "failed to move a reminder; retrying");
        backoff.wait(Some(&mailbox.backing_off)).await;
    }
}

/// The command that decides the move. It decides in its turn in the mailbox, because an earlier
/// command may cancel or replace the reminder.
struct Realign {
    shared: Arc<NodeContext>,
    event: Option<Reserved>,
    options: Options,
    error: Option<AskError>,
    done: Completion,
}

impl Envelope for Realign {
    fn name(&self) -> &'static str {
        NAME
    }

    fn options(&self) -> &Options {
        &self.options
    }

    fn is_use(&self) -> bool {
        false
    }

    fn inspect(&mut self, meta: &SystemState) {
        let clock = &*self.shared.env.clock;
        let (now, step) = (clock.now(), self.shared.clock_watch.check(clock));
        self.event = meta.reminders().and_then(|reminders| reminders.realign(now, step));
    }

    fn handle(&mut self, _: &dyn DynEntity, _: &dyn DynState, context: &Context) -> ErasedEffect {
        if let Some(Reserved::Remind { name, due, .. }) = &self.event {
            let (entity, due) = (&context.entity, due.0);
            tracing::info!(%entity, name, due, "moving a repeating reminder back, because it was \
                                                set by a clock that was ahead");
        }
        let requests = self.event.take().map(SystemRequest::Write).into_iter().collect();
        ErasedEffect { requests, ..ErasedEffect::default() }
    }

    fn settle(&mut self, _: &dyn DynState) {}

    fn encode_reply(&self) -> Result<Bytes, CodecError> {
        Err(not_stored(NAME))
    }

    fn recall(&mut self, _: &[u8]) {}

    fn repeat(&mut self, _: Option<Bytes>) {}

    fn reject(&mut self, error: AskError) {
        self.error = Some(error);
    }

    fn send(self: Box<Self>) -> Option<Sent> {
        Some(tell(self.done, self.error.map_or(Ok(()), Err)))
    }
}
