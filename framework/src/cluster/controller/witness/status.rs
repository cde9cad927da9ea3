//! What the witness task reports: its problems, its status and its part in the node's readiness.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use duractor_journal::Member;
use tokio::time::Instant;

use super::{Situation, Task};
use crate::cluster::model::witness::WitnessStatus;

/// How long two nodes may take to seat each other before that is reported.
const SEATING_GRACE: Duration = Duration::from_secs(10);

/// Returns the advice for a node that waits for its peer.
fn remedy(peer: Member) -> String {
    format!(
        "start node {peer}, or repair the link to it; if it is permanently lost, restore a backup \
         if that has later writes than this node, and otherwise force a new cluster"
    )
}

impl Task {
    /// Returns whether a claim would succeed, as far as this node knows.
    pub(super) fn can_take_over(&self) -> bool {
        self.is_reachable && self.probed_at.is_some() && self.is_seated() && !self.has_resigned()
    }

    pub(super) fn report(&mut self, situation: &Situation, failure: Option<String>) {
        let obstacle = self.obstacle(situation);
        let shared = &self.shared;
        shared.problem("failover", failure.or(obstacle));
        let is_peer_seated = |peer| {
            let asked = shared.seat_of(peer);
            asked.is_some_and(|(seat, is_seated)| is_seated && self.known.1.has_seat(seat))
        };
        let is_covered = matches!(situation, Situation::Together(peer) if is_peer_seated(*peer));
        shared.witness.peer_can_take_over.store(is_covered, Relaxed);
        let protected = is_covered && self.can_take_over();
        let taking_over = matches!(situation, Situation::Lost(_, shards) if !shards.is_empty())
            && self.may_claim()
            && (self.can_take_over() || self.grant_at.is_some() || self.is_alone());
        *shared.witness.status.lock() = Some(WitnessStatus {
            single_copy: false,
            reachable: self.is_reachable,
            protected,
            taking_over,
        });

        // A follower that catches up passes through earlier sizes of the cluster.
        let is_single = shared.state().current().count() == 1 && shared.leads();
        let is_pair = !matches!(situation, Situation::Larger) && !is_single;
        // Two nodes that both lack a seat still serve, so that they can start without the witness.
        self.is_starting &= !is_single
            && !protected
            && !self.is_alone()
            && shared.started.elapsed() < SEATING_GRACE;
        // An outage of the witness does not take a node out of service.
        let lacks_seat = !self.is_in_sync() && !self.is_expired();
        let is_behind = shared
            .peer_standing()
            .is_some_and(|(_, peer)| is_pair && (peer.is_alone || (peer.is_in_sync && lacks_seat)));
        let awaits_seat = (is_pair && self.is_starting) || is_behind;
        shared.witness.awaits_seat.store(awaits_seat, Relaxed);
    }

    /// Returns why this node does not continue alone, or could not.
    fn obstacle(&mut self, situation: &Situation) -> Option<String> {
        let is_waiting = matches!(situation, Situation::Together(_)) && !self.is_in_sync();
        let since = self.unseated_since.unwrap_or_else(Instant::now);
        self.unseated_since = (is_waiting && self.is_reachable).then_some(since);
        let holder = self.known.1.holder().filter(|holder| *holder != self.shared.me);
        Some(match (situation, holder) {
            (Situation::Larger, _) => {
                "the cluster has more than two nodes; remove witness.url".to_owned()
            }
            _ if self.is_rolled_back() && !self.is_alone() => {
                "the witness has gone back to an earlier state, as if it was restored or its share \
                 is not mounted; this node cannot continue alone until both nodes have met again"
                    .to_owned()
            }
            (Situation::Lost(..), Some(holder)) => format!(
                "this node is not in sync, because node {holder} has continued alone; {}",
                remedy(holder)
            ),
            (Situation::Lost(peer, _), None) if self.is_expired() => format!(
                "this node cannot continue alone, because it has not read the witness for longer \
                 than witness.max_gap_ms and may have missed a takeover; {}",
                remedy(*peer)
            ),
            (Situation::Lost(peer, _), None) if self.has_resigned() && !self.is_alone() => {
                format!("this node has stepped down, so it does not take over from node {peer}")
            }
            (Situation::Lost(peer, _), None) if self.grant_at.is_some() && self.may_claim() => {
                format!(
                    "this node is taking over from node {peer}, which takes {:.0} s in all; keep \
                     it running",
                    self.lease.notice().as_secs_f64()
                )
            }
            (Situation::Lost(peer, _), None) if self.is_reachable && !self.is_in_sync() => format!(
                "this node cannot continue alone, because node {peer} has not recorded it as in \
                 sync since it started; {}",
                remedy(*peer)
            ),
            (Situation::Together(peer), _) if since.elapsed() >= SEATING_GRACE => format!(
                "node {peer} has not recorded this node as in sync; check that witness.url names \
                 the same shared location on both nodes"
            ),
            _ => return None,
        })
    }
}
