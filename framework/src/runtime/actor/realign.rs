//! The background work item that moves a repeating reminder back after the wall clock went back.
//!
//! The move is an ordinary `Remind` event, so it survives restarts and every release can replay it.

use std::sync::Arc;

use super::work::{BACKOFF, back_off};
use crate::{
    entity::{
        context::Context,
        erased::{DynEntity, DynState},
        erased_effect::ErasedEffect,
        system_state::{Reserved, SystemRequest, SystemState},
    },
    runtime::{
        mailbox::{Mailbox, WorkOutcome},
        node_context::NodeContext,
        system_commands::{SystemCommand, offer},
    },
};

/// Moves one of the entity's repeating reminders that is ahead of the clock, retrying until that is
/// committed.
pub(super) async fn realign(mailbox: Arc<Mailbox>) -> WorkOutcome {
    let mut backoff = BACKOFF;
    loop {
        let command = Realign { shared: mailbox.kind.shared.clone(), event: None };
        let result = async { offer(&mailbox.kind, &mailbox.id, command, None)?.await }.await;
        let Err(error) = result else { return WorkOutcome::Ended };
        if mailbox.kind.shared.closed_error().is_some() {
            return WorkOutcome::Ended;
        }
        tracing::debug!(entity = %mailbox.id, %error, "failed to move a reminder; retrying");
        back_off(backoff.advance(), Some(&mailbox.backing_off)).await;
    }
}

/// The command that decides the move. It decides in its turn in the mailbox, because an earlier
/// command may cancel or replace the reminder.
struct Realign {
    shared: Arc<NodeContext>,
    event: Option<Reserved>,
}

impl SystemCommand for Realign {
    type Reply = ();
    const NAME: &'static str = "(realign)";
    const IS_USE: bool = false;

    fn inspect(&mut self, meta: &SystemState) {
        let clock = &*self.shared.env.clock;
        let now = clock.now();
        let step = self.shared.clock_watch.check(clock);
        self.event = meta.reminders().and_then(|reminders| reminders.realign(now, step));
    }

    fn handle(&mut self, _: &dyn DynEntity, _: &dyn DynState, context: &Context) -> ErasedEffect {
        if let Some(Reserved::Remind { name, due, .. }) = &self.event {
            let entity = &context.entity;
            let due = due.0;
            tracing::info!(%entity, name, due, "moving a repeating reminder back, because it was \
                                                set by a clock that was ahead");
        }
        let requests = self.event.take().map(SystemRequest::Write).into_iter().collect();
        ErasedEffect { requests, ..ErasedEffect::default() }
    }

    fn reply(self) -> Option<()> {
        Some(())
    }
}
