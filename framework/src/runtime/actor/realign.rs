//! The background work item that moves repeating reminders and the retries of calls back after the
//! wall clock went back.
//!
//! A move is an ordinary `Remind` or `CallChanged` event, so it survives restarts and every release
//! can replay it.

use std::{mem, sync::Arc};

use duractor_journal::Timestamp;
use tokio::time::sleep;

use super::work::{BACKOFF, CallHooks, rest};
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
    support::clock_step::STEP_TOLERANCE,
};

/// The most retries that one batch moves.
const MAX_RETRIES: usize = 256;

/// Returns whether a repeating reminder or a retry was set by a clock that was ahead of this one.
pub(super) fn is_ahead(shared: &NodeContext, meta: &SystemState, now: Timestamp) -> bool {
    meta.reminders().is_some_and(|reminders| reminders.ahead(now).is_some())
        || retries_ahead(shared, meta, now).next().is_some()
}

/// Returns the latest calls, as long as they are due later than their backoff allows.
fn retries_ahead<'a>(
    shared: &'a NodeContext,
    meta: &'a SystemState,
    now: Timestamp,
) -> impl Iterator<Item = u64> + 'a {
    let is_ahead = move |number: &u64| {
        let call = meta.calls().get(number).filter(|call| call.due > now)?;
        let longest = (shared.state::<CallHooks>().longest_delay)(shared, call)?;
        Some(call.due.since(now) > longest.saturating_add(STEP_TOLERANCE))
    };
    let latest = meta.call_timetable().into_iter().flat_map(|it| it.latest_first());
    latest.take_while(move |number| is_ahead(number) == Some(true))
}

/// Moves some of the work that is ahead of the clock, retrying until that is committed.
pub(super) async fn realign(mailbox: Arc<Mailbox>) -> WorkOutcome {
    let mut backoff = BACKOFF;
    loop {
        let command = Realign { shared: mailbox.kind.shared.clone(), moves: Vec::new() };
        let result = async { offer(&mailbox.kind, &mailbox.id, command, None)?.await }.await;
        let Err(error) = result else { return WorkOutcome::Ended };
        if mailbox.kind.shared.status.closed_error().is_some() {
            return WorkOutcome::Ended;
        }
        tracing::debug!(entity = %mailbox.id, %error, "failed to move work back; retrying");
        let delay = backoff.advance();
        let _resting = rest(&mailbox, delay);
        sleep(delay).await;
    }
}

/// The command that decides the move. It decides in its turn in the mailbox, because an earlier
/// command may cancel or replace the reminder.
struct Realign {
    shared: Arc<NodeContext>,
    moves: Vec<SystemRequest>,
}

impl SystemCommand for Realign {
    type Reply = ();
    const NAME: &'static str = "(realign)";
    const IS_USE: bool = false;

    fn inspect(&mut self, meta: &SystemState) {
        let clock = &*self.shared.env.clock;
        let now = clock.now();
        let step = self.shared.time.clock_watch.check(clock);
        let reminder = meta.reminders().and_then(|reminders| reminders.realign(now, step));
        let retries = retries_ahead(&self.shared, meta, now).take(MAX_RETRIES);
        let retries = retries.map(|number| SystemRequest::ChangeCall { number, stop: None });
        self.moves = reminder.map(SystemRequest::Write).into_iter().chain(retries).collect();
    }

    fn handle(&mut self, _: &dyn DynEntity, _: &dyn DynState, context: &Context) -> ErasedEffect {
        if let Some(SystemRequest::Write(Reserved::Remind { name, due, .. })) = self.moves.first() {
            let entity = &context.entity;
            let due = due.0;
            tracing::info!(%entity, name, due, "moving a repeating reminder back, because it was \
                                                set by a clock that was ahead");
        }
        ErasedEffect { requests: mem::take(&mut self.moves), ..ErasedEffect::default() }
    }

    fn reply(self) -> Option<()> {
        Some(())
    }
}
