//! Rolling back a command that panicked, or whose batch the journal will never accept.
//!
//! Such a failure says nothing about the entity's other work. The incarnation therefore waits for
//! its batches in flight, recovers its state without a delay, and continues with the same stash,
//! timers and background work.

use std::time::Duration;

use tokio::time::Instant;

use super::{End, Incarnation, recover_state};
use crate::entity::{erased_effect::BoxEnvelope, error::AskError, system_state::Origin};

/// The time after a rollback during which a panic in a handler causes no other. A handler can
/// change the state only through interior mutability, and a recovery may be slow.
const QUIET_PERIOD: Duration = Duration::from_secs(1);

impl Incarnation {
    /// Rejects a command that has crashed, and has the state recovered.
    pub(super) fn crashed(&mut self, envelope: BoxEnvelope, reason: String) {
        let Some(core) = &mut self.core else { return };
        let error = AskError::Crashed { entity: self.mailbox.id.clone(), reason: reason.clone() };
        if planted!(PoisonDelaysOthers) {
            self.end = End::Crash(reason);
            return self.mailbox.reject(envelope, error);
        }
        let is_recent = self.rolled_back.is_some_and(|at| at.elapsed() < QUIET_PERIOD);
        if !(core.crashed_in_handler() && is_recent) {
            // The task that retries such work logs its first failure.
            let is_retried = matches!(
                envelope.options().origin(),
                Some(Origin::Delivery { .. } | Origin::Outcome { .. } | Origin::Reminder { .. })
            );
            self.end = End::Rollback { failure: reason, is_reported: is_retried };
        }
        if self.mailbox.note_failure(&envelope, &error) {
            // Another owner may have executed the delivery, which must not be abandoned then.
            core.reject_when_confirmed(envelope, error);
        } else {
            self.mailbox.reject(envelope, error);
        }
    }

    /// Returns whether a rollback is due and nothing is in flight.
    pub(super) fn can_roll_back(&mut self) -> bool {
        matches!(self.end, End::Rollback { .. })
            && self.core.as_mut().is_some_and(|it| it.pipeline().is_empty() && !it.is_considering())
    }

    /// Replaces the state with the stored one. If that is impossible, the incarnation crashes, and
    /// the next one deals with the cause.
    pub(super) async fn recover_again(&mut self) {
        let End::Rollback { failure, is_reported } = &self.end else { return };
        if !is_reported {
            tracing::warn!(entity = %self.mailbox.id, failure, "entity failed; restarting it");
        }
        let crash = End::Crash(failure.clone());
        let recovered = recover_state(&self.mailbox).await;
        if !self.is_owner() {
            // The next turn finds that out, and ends the incarnation.
            return;
        }
        self.end = crash;
        let (Ok(mut core), Some(failed)) = (recovered, &mut self.core) else { return };
        // Background work that began during a rejected deletion would drop its results.
        let was_deleting = core.meta().last_deletion() != failed.meta().last_deletion();
        if was_deleting || core.check_recovered().is_err() {
            return;
        }
        if failed.has_failed() {
            // These commands may have been stashed because of the rejected events.
            self.mailbox.put_back(failed.take_stash().into_iter());
        }
        core.succeed(failed);
        if !self.ownership_epoch.permanent {
            core.pipeline().confirm_reads();
        }
        (self.core, self.end, self.rolled_back) = (Some(core), End::No, Some(Instant::now()));
        self.mailbox.postpone_suspects();
        self.watch(false);
        self.resume_background_work();
        self.save_snapshot_after_replay();
    }
}
