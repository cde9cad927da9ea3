//! Asks other replicas who belongs to the group, and responds to the same request from them.
//!
//! [`membership_check`](super::membership_check) explains why.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use tokio::time::Instant;

use super::{
    replica::Replica,
    types::{decode_membership, from_log_id},
    wire::{Call, Handled, Response},
};
use crate::{backoff::Backoff, log::format::entry::LogId, transport::Member};

/// Maximum backoff between rounds of membership queries.
const MAX_QUERY_BACKOFF: Duration = Duration::from_secs(10);

/// Queries the membership whenever the group is silent, for as long as the replica runs.
pub(crate) async fn watch(replica: Arc<Replica>) {
    let membership_check = &replica.membership_check;
    let mut pause = Backoff { delay: membership_check.silence, max: MAX_QUERY_BACKOFF };
    loop {
        tokio::time::sleep(pause.advance()).await;
        replica.sleep.awake().await;
        if let Some(at) = replica.quorum_acked_at() {
            membership_check.contacted_at(at);
        }
        if !membership_check.is_silent() {
            pause.delay = membership_check.silence;
            continue;
        }
        let asked = Instant::now();
        if let Some(outside) = query_membership(&replica).await {
            if outside && !membership_check.is_outside() {
                let shard = replica.shard.0;
                tracing::info!(shard, "this replica has been removed from its Raft group");
            }
            membership_check.found(outside, asked);
        }
    }
}

/// Asks peers whether this replica was removed. Returns `None` if no peer has a newer view.
async fn query_membership(replica: &Replica) -> Option<bool> {
    let (known, members) = {
        let metrics = replica.metrics();
        let known = metrics.membership_config.log_id().as_ref().map(from_log_id)?;
        let nodes = metrics.membership_config.membership().nodes();
        (known, nodes.map(|(id, _)| Member::from_u64(*id)).collect::<BTreeSet<_>>())
    };
    let others: BTreeSet<Member> =
        replica.peers.linked().into_iter().filter(|peer| !members.contains(peer)).collect();
    // All known members may have been replaced since, so fall back to the other connected peers.
    for candidates in [members, others] {
        if let Some(outside) = newest(replica, known, candidates).await {
            return Some(outside);
        }
    }
    None
}

async fn newest(replica: &Replica, known: LogId, members: BTreeSet<Member>) -> Option<bool> {
    let me = replica.me();
    let timeout = Duration::from_millis(replica.timing.election_max_ms);
    let others = members.into_iter().filter(|member| *member != me);
    let replies = others.map(|other| async move {
        match replica.peers.call(other, replica.shard, &Call::Members, timeout).await {
            Ok(Response::Members { committed, members }) if committed > known => {
                let members = decode_membership(&members)?;
                Some((committed, members.get_node(&me.to_u64()).is_none()))
            }
            _ => None,
        }
    });
    let replies = futures_util::future::join_all(replies).await;
    replies.into_iter().flatten().max_by_key(|(at, _)| *at).map(|(_, outside)| outside)
}

/// Responds with the membership as far as this replica knows it.
pub(crate) fn reply(replica: &Replica) -> Handled {
    let state = replica.log.state();
    // Applied entries are committed.
    let known = state.applied.zip(state.membership);
    let (committed, (_, members)) =
        known.ok_or("this node does not know the shard's membership")?;
    Ok(Response::Members { committed, members })
}
