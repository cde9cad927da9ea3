//! The state machine's part in undoing a command that failed.

use std::mem;

use super::{StateMachine, pipeline::ReplyKind};
use crate::entity::{erased_effect::BoxEnvelope, error::AskError};

impl StateMachine {
    /// Returns whether the command that has just crashed did so in its handler, which cannot change
    /// the state.
    pub(crate) fn crashed_in_handler(&mut self) -> bool {
        mem::take(&mut self.in_handler)
    }

    /// Rejects a command once the state that it saw is committed and confirmed to be current.
    pub(crate) fn reject_when_confirmed(&mut self, mut envelope: BoxEnvelope, error: AskError) {
        envelope.reject(error);
        self.reply(ReplyKind::Read, envelope);
    }

    /// Takes over what exists only in memory from the state machine that this one replaces.
    pub(crate) fn succeed(&mut self, failed: &mut Self) {
        mem::swap(&mut self.stash, &mut failed.stash);
        mem::swap(&mut self.backlog, &mut failed.backlog);
        mem::swap(&mut self.timers, &mut failed.timers);
        self.saving = failed.saving;
    }
}
