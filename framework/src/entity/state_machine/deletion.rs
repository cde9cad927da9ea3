//! Deciding and applying the [deletion](crate::entity::system_state::deletion) of an entity.

use std::mem;

use bytes::Bytes;
use duractor_journal::Seq;

use super::{Halt, Rules, StateMachine, kept::Written};
use crate::entity::{
    erased_effect::ErasedEffect,
    system_state::{Origin, Reserved, SystemRequest, is_reserved},
};

/// Returns whether a batch with this marker deletes the entity.
pub(super) fn deletes(marker: Option<&Written>) -> bool {
    matches!(marker, Some((Reserved::Deleted { .. }, _)))
}

impl StateMachine {
    pub(crate) fn is_deleted(&self) -> bool {
        self.meta.is_deleted(self.seq())
    }

    /// Returns whether the entity has events and is not deleted.
    fn exists(&self) -> bool {
        !self.context.is_unborn() && !self.is_deleted()
    }

    /// Returns whether the entity does not exist and has no work left, so that leaving memory loses
    /// nothing.
    pub(crate) fn may_retire(&self) -> bool {
        !self.exists()
            && self.meta.due().is_none()
            && !self.is_held()
            && !self.has_waiting_commands()
            && !self.pipeline.has_actions()
    }

    /// Returns whether this is the outcome of a delivery that has no handler to go to, because the
    /// entity was deleted while the delivery was in flight or because it never had one.
    pub(super) fn is_outcome_dropped(&self, origin: Option<&Origin>) -> bool {
        if let Some(Origin::Activity { number, .. }) = origin {
            return self.meta.calls().get(number).is_some_and(|call| !call.wants_result);
        }
        let Some(Origin::Outcome { number, .. }) = origin else { return false };
        let pending = self.meta.outbox().and_then(|outbox| outbox.pending().get(number));
        pending.is_some_and(|pending| pending.then.is_none())
    }

    /// Returns the marker with which the batch of a command must end, if any.
    pub(super) fn plan_marker(
        &self,
        rules: &Rules,
        effect: &mut ErasedEffect,
    ) -> Result<Option<Written>, Halt> {
        if self.stays_absent(rules, effect) {
            return self.encode_system_event(rules, Reserved::Absent {}).map(Some);
        }
        self.plan_deletion(rules, effect)
    }

    /// Returns whether a new entity writes a batch that only receives a command or serves a wait.
    fn stays_absent(&self, rules: &Rules, effect: &ErasedEffect) -> bool {
        use SystemRequest::{Await, Call, Deliver, Remind};
        let count = |is: fn(&&SystemRequest) -> bool| effect.requests.iter().filter(is).count();
        self.context.is_unborn()
            && effect.events.is_empty()
            && !effect.delete
            && (self.context.origin.is_some() || !effect.requests.is_empty())
            && count(|it| matches!(it, Deliver { .. } | Call { .. } | Remind { .. }))
                == count(|it| matches!(it, Await(_)))
            && !(rules.settings.multi_site
                || is_reserved(rules.entity.kind())
                || rules.has_older_member())
    }

    /// Completes an effect that deletes the entity, and returns the marker with which the effect's
    /// batch must end, if any.
    pub(super) fn plan_deletion(
        &self,
        rules: &Rules,
        effect: &mut ErasedEffect,
    ) -> Result<Option<Written>, Halt> {
        if !effect.delete && !self.is_deleted() {
            return Ok(None);
        }
        let is_reminder = |it: &SystemRequest| matches!(it, SystemRequest::Remind { .. });
        if effect.delete {
            effect.requests.retain(|request| !is_reminder(request));
            self.stop_for_deletion(effect);
        }
        let creates = !effect.events.is_empty() || effect.requests.iter().any(is_reminder);
        let delivers = effect
            .requests
            .iter()
            .any(|it| matches!(it, SystemRequest::Deliver { .. } | SystemRequest::Call { .. }));
        // The batch would otherwise make a new entity exist.
        let is_first = self.context.is_unborn() && (delivers || self.context.origin.is_some());
        let marker = self.marker(rules, (effect.delete, creates || is_first), delivers)?;
        if deletes(marker.as_ref()) {
            effect.after.deleted = true;
        }
        Ok(marker)
    }

    /// Returns the marker for a batch that may delete the entity, create it, or deliver commands.
    pub(super) fn marker(
        &self,
        rules: &Rules,
        (deletes, creates): (bool, bool),
        delivers: bool,
    ) -> Result<Option<Written>, Halt> {
        // A command that waits could create the entity later.
        let marker = if deletes && (creates || self.exists() || !self.meta.waits().is_empty()) {
            Reserved::Deleted { settled: !delivers && self.meta.pending_deliveries() == 0 }
        } else if !creates && self.is_deleted() {
            Reserved::StillDeleted {}
        } else {
            return Ok(None);
        };
        self.encode_system_event(rules, marker).map(Some)
    }

    /// Makes an effect end what a deletion ends in memory.
    fn stop_for_deletion(&self, effect: &mut ErasedEffect) {
        self.context.unstored.clear();
        effect.after.timers = self.timers.as_ref().map(|it| it.cancellations()).unwrap_or_default();
        // A command that stashes itself would otherwise be handled again and again.
        effect.unstash |= !effect.stash;
        effect.after.retire = !effect.stash;
    }

    /// Returns the effect of a committed transaction, which may have deleted the entity.
    pub(super) fn transaction_effect(&mut self, deleted: bool) -> ErasedEffect {
        let mut effect = ErasedEffect::default();
        if deleted {
            self.stop_for_deletion(&mut effect);
            self.must_unstash = true;
            effect.after.deleted = true;
        }
        effect
    }

    /// Applies a system event to the rest of the entity, if it is a marker.
    pub(super) fn apply_marker(&mut self, rules: &Rules, event: &Reserved, seq: Seq) {
        match event {
            Reserved::Deleted { .. } => {
                self.state = rules.entity.default_state();
                self.meta.mark_deleted(seq, true);
                self.request_snapshot();
            }
            Reserved::StillDeleted {} => self.meta.mark_deleted(seq, false),
            _ => {}
        }
    }

    /// Takes the snapshot that replaces a deleted entity's data, after a batch with a marker. One
    /// is due after the deletion, and another after the last delivery.
    pub(super) fn snapshot_after_marker(
        &mut self,
        rules: &Rules,
        effect: &mut ErasedEffect,
    ) -> Option<Bytes> {
        let completes = matches!(
            self.context.origin.as_deref(),
            Some(Origin::Outcome { .. } | Origin::Activity { .. })
        );
        if completes && self.meta.pending_deliveries() == 0 {
            (self.snapshot_deferred, effect.after.retire) = (true, true);
        }
        let is_due = !self.saving && mem::take(&mut self.snapshot_deferred);
        if is_due { self.snapshot(rules) } else { None }
    }

    /// Has a snapshot taken at the next opportunity.
    pub(crate) fn request_snapshot(&mut self) {
        self.snapshot_deferred = true;
    }

    /// Passes over a stored event during recovery. The state is then valid only after a deletion.
    pub(crate) fn skip(&mut self, seq: Seq) {
        self.context.revision = seq;
    }
}
