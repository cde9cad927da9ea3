//! A session's active tickets and their release.

use std::{sync::Arc, time::Duration};

use duractor_journal::{EntityId, ShardId};
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};

use super::{
    error::CoordinationError,
    ids::Ticket,
    permits::Release,
    session::{ATTEMPT_TIMEOUT, Inner, RETRY_DELAY},
    side::SessionLease,
};
use crate::{
    entity::error::AskError,
    support::task::{Backoff, spawn},
};

/// A function that releases a ticket at its entity.
pub(super) type ReleaseFn =
    Arc<dyn Fn(Release, Duration) -> BoxFuture<'static, Result<bool, AskError>> + Send + Sync>;

/// An active ticket, which is released when this guard is dropped.
pub(super) struct TicketGuard {
    pub(super) session: Arc<Inner>,
    pub(super) shard: ShardId,
    pub(super) ticket: Ticket,
    /// When the ticket was issued, by the node's wall clock.
    pub(super) since_ms: u64,
    give_back: ReleaseFn,
    armed: bool,
}

impl Inner {
    /// Issues a ticket for an entity and includes it in renewals. Fails if the session has reached
    /// a ticket limit.
    pub(super) fn want(
        self: &Arc<Self>,
        shard: ShardId,
        entity: &EntityId,
        give_back: &ReleaseFn,
    ) -> Result<TicketGuard, CoordinationError> {
        let since_ms = self.now_ms();
        let mut state = self.lock();
        let number = state.next;
        let side = state.sides.entry(shard).or_insert_with(|| SessionLease::new(self.ttl));
        side.check_expiry(self.now());
        let era = side.want(number, entity, since_ms).map_err(|limit| {
            CoordinationError::TooManyTickets { name: entity.local_key().to_owned(), limit }
        })?;
        self.ensure_renewal_task(shard, side);
        state.next += 1;
        drop(state);
        let (session, give_back) = (self.clone(), give_back.clone());
        let ticket = Ticket { session: self.id, era, number };
        Ok(TicketGuard { session, shard, ticket, since_ms, give_back, armed: true })
    }
}

impl TicketGuard {
    /// Marks the ticket as holding, and returns whether its lease is still certainly valid.
    pub(super) fn mark_held(&self) -> bool {
        if self.session.check().is_err() {
            return false;
        }
        let mut state = self.session.lock();
        let side = state.sides.get_mut(&self.shard);
        let Ticket { era, number, .. } = self.ticket;
        side.is_some_and(|side| side.mark_held(self.session.now(), era, number))
    }

    fn is_waiting(&self) -> bool {
        let state = self.session.lock();
        let side = state.sides.get(&self.shard);
        side.is_some_and(|side| side.waits().any(|wait| wait.ticket == self.ticket.number))
    }

    /// Discards the ticket without a release, because its entity no longer has anything to release.
    pub(super) fn forget(mut self) {
        self.armed = false;
        let mut state = self.session.lock();
        if let Some(side) = state.sides.get_mut(&self.shard) {
            side.give_up(self.ticket.number);
            side.wake_if_idle();
        }
    }

    pub(super) fn release(&self) -> Release {
        let Ticket { session, era, number } = self.ticket;
        Release { session: session.0, era, number }
    }

    /// Abandons the ticket. The returned guard counts it as being released until its entity has
    /// been notified.
    fn give_up(&mut self) -> Option<PendingRelease> {
        if !std::mem::take(&mut self.armed) {
            return None;
        }
        let mut state = self.session.lock();
        let side = state.sides.get_mut(&self.shard)?;
        side.give_up(self.ticket.number);
        side.returning += 1;
        drop(state);
        Some(PendingRelease { session: self.session.clone(), shard: self.shard })
    }

    /// Releases the ticket, and returns whether it was held until then. The session's lease decides
    /// this, because the entity may already have learned of the release from a renewal or from an
    /// earlier attempt whose reply was lost.
    pub(super) async fn give_back(mut self, timeout: Duration) -> Result<bool, AskError> {
        let held = self.session.leased_until(self.shard, self.ticket.era).is_some();
        let (release, give_back) = (self.release(), self.give_back.clone());
        let returning = self.give_up();
        // Spawn a task, so that the release continues if the caller stops waiting.
        let first = self.session.runtime.spawn(async move {
            let first = give_back(release.clone(), timeout).await;
            if first.is_err()
                && let Some(returning) = returning
            {
                spawn(Box::pin(returning.retry(release, give_back)));
            }
            first
        });
        first.await.map_err(|ended| AskError::outcome_unknown(self.shard, ended))?.map(|_| held)
    }
}

impl Drop for TicketGuard {
    fn drop(&mut self) {
        if planted!(AcquireNotUndone) && self.is_waiting() {
            return;
        }
        let (release, give_back) = (self.release(), self.give_back.clone());
        if let Some(returning) = self.give_up() {
            self.session.runtime.spawn(returning.retry(release, give_back));
        }
    }
}

/// A ticket being released. The lease is renewed while one exists, because a renewal also reports
/// that the ticket is no longer wanted.
struct PendingRelease {
    session: Arc<Inner>,
    shard: ShardId,
}

impl PendingRelease {
    /// Retries the release until the entity has received it or any lease must have expired.
    async fn retry(self, release: Release, give_back: ReleaseFn) {
        let until = Instant::now() + self.session.ttl * 2;
        // There may be thousands of tickets, and the entity may reject them all.
        let mut backoff = Backoff { delay: RETRY_DELAY, max: ATTEMPT_TIMEOUT };
        while Instant::now() < until {
            match give_back(release.clone(), ATTEMPT_TIMEOUT).await {
                Ok(_) | Err(AskError::ShuttingDown | AskError::NodeFailed { .. }) => return,
                Err(error) => tracing::debug!(%error, "ticket release failed; retrying"),
            }
            sleep(backoff.advance()).await;
        }
    }
}

impl Drop for PendingRelease {
    fn drop(&mut self) {
        if let Some(side) = self.session.lock().sides.get_mut(&self.shard) {
            side.returning = side.returning.saturating_sub(1);
            side.wake_if_idle();
        }
    }
}
