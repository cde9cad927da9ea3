//! How a node claims the record and excludes its peer.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use duractor_journal::Member;
use futures_util::future::join_all;
use tokio::time::Instant;

use super::{RETRY_INTERVAL, Situation, Task};
use crate::cluster::{
    data_dir::claim::Claim, model::witness::Excluded, planner::redundancy::can_write,
};

impl Task {
    /// Continues without the peer, once it has been away for long enough.
    pub(super) async fn lost(&mut self, peer: Member) -> Result<(), String> {
        let shared = self.shared.clone();
        let is_stopping = self.is_peer_stopping(peer);
        let delay = Duration::from_millis(shared.config.witness.takeover_ms);
        let is_due = self.reached_at.elapsed() >= delay || is_stopping;
        if !self.is_alone() {
            // Only a read that begins after the notice shows that the claim has outlasted it.
            let has_waited = self.grant_at.is_some_and(|at| at <= Instant::now());
            let interval = if self.is_in_sync() { Duration::ZERO } else { RETRY_INTERVAL };
            if self.refresh(interval).await && is_due && self.may_claim() {
                self.claim(peer, is_stopping, has_waited).await?;
            }
        }
        if !self.is_alone() || !is_due {
            return Ok(());
        }
        self.mark_alone().await?;
        // The peer may have returned meanwhile.
        let Situation::Lost(peer, shards) = Situation::of(&shared) else { return Ok(()) };
        let each = shards.into_iter().map(|shard| shared.groups.continue_without(shard, peer));
        let excluded: Result<(), _> = join_all(each).await.into_iter().collect();
        excluded.map_err(|error| format!("cannot continue without node {peer}: {error}"))
    }

    /// A peer also reports that it is stopping while it starts, so only its resignation is proof.
    fn is_peer_stopping(&self, peer: Member) -> bool {
        let resigned = *self.shared.witness.resigned.lock();
        let asked = self.shared.witness.asked.lock().map(|(seat, ..)| seat);
        resigned.is_some_and(|it| it.member == peer && asked == Some(it))
    }

    pub(super) fn has_resigned(&self) -> bool {
        self.shared.stopping.load(Relaxed)
    }

    /// A node that cannot write leaves the claim to its peer.
    pub(super) fn may_claim(&self) -> bool {
        let is_fit = can_write(&self.shared.about()) && !self.has_resigned();
        is_fit && (self.is_in_sync() || planted!(StaleTakesOver))
    }

    /// Writes a claim, and grants it after the [notice](super::lease). A peer that is stopping needs
    /// no notice, because it never claims.
    async fn claim(
        &mut self,
        peer: Member,
        is_peer_stopping: bool,
        has_waited: bool,
    ) -> Result<(), String> {
        let notice = self.lease.notice();
        let is_immediate = is_peer_stopping || notice.is_zero();
        // Reading a claim back is not enough, because a write that ends it may still arrive.
        let is_written = |it: &Claim| self.grant_at.is_some() && self.known.1.has_claim(it.id);
        let (mut claim, has_waited) = match self.claim.filter(is_written) {
            Some(claim) => (claim, has_waited),
            None => {
                let claim = self.new_claim(peer);
                // A node that cannot store the grant must not take its peer's seat.
                self.save(Some(claim)).await?;
                if !self.write(claim.record(self.seat.token)).await {
                    return Ok(());
                }
                self.grant_at = Some(Instant::now() + notice);
                (claim, false)
            }
        };
        if (has_waited || is_immediate) && self.may_claim() {
            claim.granted = Some(self.known.0);
            self.save(Some(claim)).await?;
            tracing::warn!("the witness shows that only this node is in sync; it continues alone");
        }
        Ok(())
    }

    fn new_claim(&self, peer: Member) -> Claim {
        let counters = self.shared.copy_check.counters.lock().as_ref().map(|it| it.of(peer));
        let excluded = counters.map(|it| Excluded { member: peer, heard: it.heard });
        Claim::new(&self.shared.identity(), self.shared.env.entropy.next_u64(), excluded)
    }
}
