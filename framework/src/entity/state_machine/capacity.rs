//! Capacity limits, which reject callers' commands but never work that was already accepted.
//!
//! If accepted work waited for capacity, entities that deliver to each other could each hold the
//! capacity that the other waits for. See
//! [`Envelope::is_accepted_work`](crate::entity::erased_effect::Envelope::is_accepted_work).

use duractor_journal::Timestamp;

use super::{Halt, Rules, StateMachine};
use crate::{
    entity::{
        backlog::BacklogGuard,
        erased_effect::{PostCommit, SideEffect},
        error::AskError,
        full_outbox::outbox_id,
        system_state::Reserved,
    },
    support::throttle::Throttle,
};

/// The limit of an entity's running side effects, as a multiple of its `mailbox` setting.
const SIDE_EFFECTS_PER_COMMAND: usize = 4;

/// The rate limits of a kind's warnings about capacity.
#[derive(Default)]
pub(super) struct Warnings {
    outbox: Throttle,
    senders: Throttle,
    side_effects: Throttle,
}

/// An entity's part in [backlogs](crate::entity::backlog).
#[derive(Default)]
pub(super) struct BacklogState {
    /// Set while the entity's outbox exceeds its limit.
    overflow: Option<Box<BacklogGuard>>,
    /// The number of deliveries that it has added to the backlogs of other entities.
    added: usize,
}

impl StateMachine {
    /// Rejects a caller's command that would exceed the stash limit.
    pub(super) fn check_stash(&self, rules: &Rules) -> Result<(), Halt> {
        // Stashed commands count against the mailbox, and the command that unstashes them must
        // still fit.
        let limit = rules.settings.stash.min(rules.settings.mailbox.saturating_sub(1));
        if self.stash.as_ref().map_or(0, |stash| stash.from_callers) >= limit {
            return Err(self.limit("stashed commands", limit));
        }
        Ok(())
    }

    /// Sets the number of the entity's running side effects and snapshot saves. Must be called
    /// before each command.
    pub(crate) fn set_tasks(&mut self, tasks: u32) {
        self.side_effects = tasks.saturating_sub(self.saving.into());
    }

    /// Rejects a caller's command that would start a side effect while too many are running.
    pub(super) fn check_side_effects(&self, rules: &Rules, after: &PostCommit) -> Result<(), Halt> {
        let waiting = self.side_effects as usize;
        if waiting / SIDE_EFFECTS_PER_COMMAND < rules.settings.mailbox
            || !after.side_effects.iter().any(|(_, it)| matches!(it, SideEffect::Task(_)))
        {
            return Ok(());
        }
        let entity = self.context.entity.clone();
        if rules.warnings.side_effects.allows(self.context.now) {
            tracing::warn!(%entity, running = waiting, "the entity runs too many side effects and \
                rejects commands that would start more; use an activity, or raise `mailbox`");
        }
        Err(Halt::Refuse(AskError::Busy { entity, waiting }))
    }

    /// Rejects a caller's command that would add to a backlog. Accepted work may add to it, but
    /// after as many deliveries as its outbox holds, the entity counts as part of the backlog.
    pub(super) fn check_backlogs(
        &mut self,
        rules: &Rules,
        granted: &[Reserved],
        is_accepted: bool,
    ) -> Result<(), Halt> {
        for event in granted {
            let Reserved::Deliver { to, .. } = event else { continue };
            let Some(source) = rules.backlogs.source(to) else { continue };
            if !is_accepted {
                // The source may be of another kind or on another node, so this is an estimate.
                let waiting = rules.settings.outbox;
                let entity = outbox_id(&source, rules.backlogs.blocker(&source).as_ref());
                return Err(Halt::Refuse(AskError::Busy { entity, waiting }));
            }
            self.backlog.added += 1;
            if self.backlog.added > rules.settings.outbox {
                self.backlog.added = 0;
                rules.backlogs.feed(&self.context.entity, to);
            }
        }
        Ok(())
    }

    /// Returns whether the entity's outbox exceeds its limit.
    pub(crate) fn is_overflowing(&self) -> bool {
        self.backlog.overflow.is_some()
    }

    /// Records and reports the limits that accepted work has exceeded.
    pub(crate) fn note_overflow(&mut self, rules: &Rules, now: Timestamp) {
        let entity = &self.context.entity;
        let pending = self.meta.pending_deliveries();
        if pending <= rules.settings.outbox {
            self.backlog.overflow = None;
        } else {
            let record = || Box::new(rules.backlogs.overflow(entity));
            let guard = self.backlog.overflow.get_or_insert_with(record);
            guard.set_blocker(self.meta.blocking_receiver());
            if rules.warnings.outbox.allows(now) {
                tracing::warn!(%entity, pending, "the entity has more pending deliveries than its \
                    `outbox` setting; commands from callers that would add to them are rejected");
            }
        }
        let senders = self.meta.inbox().map_or(0, |inbox| inbox.len());
        if senders > rules.settings.senders && rules.warnings.senders.allows(now) {
            tracing::warn!(%entity, senders, "the entity tracks more senders than its `senders` \
                setting, because they were active in the last two hours");
        }
    }
}
