//! Indirect probing of a member through other members.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use duractor_journal::Member;
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::Instant;

use super::context::ClusterContext;
use crate::cluster::{
    model::view::View,
    planner::reachability::helpers,
    protocol::wire::{Reply, Request},
};

/// The interval between indirect probes of an unreachable member.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for a probe. It is twice a link's default silence timeout, so a link that stays up
/// delivers a response within it.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// For each unreachable member, when it was last probed and how many rounds have run.
#[derive(Debug, Default)]
pub(crate) struct Prober {
    asked: BTreeMap<Member, (Instant, usize)>,
}

impl Prober {
    /// Asks some other members to probe each member that this node cannot reach. If any gets a
    /// response, the member is not considered down.
    pub(crate) fn look(&mut self, shared: &Arc<ClusterContext>, view: &View) {
        self.asked.retain(|member, _| view.down.contains_key(member));
        let now = Instant::now();
        for member in view.down.keys().copied() {
            let (at, round) = self.asked.get(&member).copied().unwrap_or((now, 0));
            if round > 0 && now.duration_since(at) < PROBE_INTERVAL {
                continue;
            }
            self.asked.insert(member, (now, round + 1));
            let ask = helpers(view, shared.me, member, round);
            if !ask.is_empty() {
                shared.spawn(probe(shared.clone(), ask, member));
            }
        }
    }
}

async fn probe(shared: Arc<ClusterContext>, ask: Vec<Member>, member: Member) {
    let calls = &shared.calls;
    let send_probe = |helper| async move {
        let request = Request::Probe { member };
        (helper, calls.ask(helper, request, 2 * PROBE_TIMEOUT).await)
    };
    let mut replies: FuturesUnordered<_> = ask.into_iter().map(send_probe).collect();
    while let Some((helper, response)) = replies.next().await {
        if response == Ok(Reply::Probed { responds: true }) {
            tracing::debug!(%member, %helper, "another member can reach a member that this node \
                                               cannot");
            return shared.reached_by_another(member);
        }
    }
}

/// Probes a member on behalf of another member, and reports whether it responded.
pub(crate) async fn handle_probe(
    shared: Arc<ClusterContext>,
    (from, id): (Member, u64),
    member: Member,
) {
    let response = shared.calls.ask(member, Request::Which, PROBE_TIMEOUT).await;
    let ours = shared.identity().cluster_id;
    let responds = matches!(response, Ok(Reply::Cluster { cluster_id, .. }) if cluster_id == ours);
    shared.calls.respond(from, id, Reply::Probed { responds });
}
