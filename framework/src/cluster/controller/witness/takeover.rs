//! How a node claims the record and excludes its peer.
//!
//! The witness may be put back to a state in which both nodes have a seat. A node that has read the
//! other's claim refuses that state. A node therefore reads the record continuously once it has lost
//! its peer, and a claim is granted only after it has been in the record for long enough to be read.
//! The [watch](super::watch) tracks the gaps in those reads.

use std::time::Duration;

use duractor_journal::Member;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::{RETRY_INTERVAL, Situation, Task, age, status::EXPIRED};
use crate::{
    cluster::{data_dir::claim::Claim, model::witness::Excluded, planner::redundancy::can_write},
    support::locks::lock,
};

/// How long a claim is in the record before it is granted. It is part of `witness.takeover_ms`.
const NOTICE: Duration = Duration::from_millis(500);

impl Task {
    /// Records news from the witness or the peer. After too long without any, this node gives up its
    /// seat and needs a new one from its peer, as it does after a restart.
    pub(super) fn renew_seat(&mut self) {
        if self.watch.renew(age(&self.shared)) || self.is_alone() || planted!(SeatNeverExpires) {
            return;
        }
        tracing::warn!("{EXPIRED}");
        self.seat.token = self.shared.env.entropy.next_u64();
        self.is_expired = true;
    }

    /// Removes a claim that was not granted in time, because the next process would resume it.
    pub(super) async fn drop_expired_claim(&mut self) -> Result<(), String> {
        if self.is_expired && self.claim.is_some() { self.save(None).await } else { Ok(()) }
    }

    /// Continues without the peer, once it has been away for long enough.
    pub(super) async fn lost(&mut self, peer: Member) -> Result<(), String> {
        let shared = self.shared.clone();
        let is_stopping = shared.is_stopping(peer);
        let delay = Duration::from_millis(shared.config.witness.takeover_ms);
        if self.is_alone() {
            if self.reached_at.elapsed() < delay && !is_stopping {
                return Ok(());
            }
        } else {
            let interval = if self.is_in_sync() { Duration::ZERO } else { RETRY_INTERVAL };
            let is_read = self.refresh(interval).await;
            let is_due =
                self.reached_at.elapsed() + NOTICE >= delay && self.watch.has_waited(age(&shared));
            // A node that cannot write leaves the claim to its peer.
            let may_claim =
                (self.is_in_sync() || planted!(StaleTakesOver)) && can_write(&shared.about());
            if !(is_read
                && may_claim
                && (is_due || is_stopping)
                && self.claim(peer, is_stopping).await?)
            {
                return Ok(());
            }
        }
        self.mark_alone().await?;
        // The peer may have returned meanwhile.
        let Situation::Lost(peer, shards) = Situation::of(&shared) else { return Ok(()) };
        let each = shards.into_iter().map(|shard| shared.groups.continue_without(shard, peer));
        let excluded: Result<(), _> = join_all(each).await.into_iter().collect();
        excluded.map_err(|error| format!("cannot continue without node {peer}: {error}"))
    }

    /// Claims the record, and returns whether that was granted. A peer that is stopping needs no
    /// notice, because its seat ends with its process.
    async fn claim(&mut self, peer: Member, is_peer_stopping: bool) -> Result<bool, String> {
        let counters = lock(&self.shared.copy_check.counters).as_ref().map(|it| it.of(peer));
        let excluded = counters.map(|it| Excluded { member: peer, heard: it.heard });
        let new =
            || Claim::new(&self.shared.identity(), self.shared.env.entropy.next_u64(), excluded);
        let mut claim = self.claim.unwrap_or_else(new);
        // The next process needs the id if this one ends before it learns the outcome.
        self.save(Some(claim)).await?;
        // Reading the claim back is not enough, because a write that ends it may still arrive.
        if !self.write(claim.record(self.seat.token)).await {
            return Ok(false);
        }
        if !is_peer_stopping {
            let written = self.known.clone();
            sleep(NOTICE).await;
            let is_kept = self.refresh(Duration::ZERO).await && self.known == written;
            if !is_kept || !matches!(Situation::of(&self.shared), Situation::Lost(..)) {
                return Ok(false);
            }
        }
        self.renew_seat();
        if self.is_expired {
            return Ok(false);
        }
        claim.granted = Some(self.known.0);
        self.save(Some(claim)).await?;
        tracing::warn!(
            "recorded in the witness that only this node is in sync; it continues alone"
        );
        Ok(true)
    }
}
