//! Membership on shared storage, where a node joins by registering in the database.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::Instant;

use super::{context::ClusterContext, execute::run, state_store::StateStore};
use crate::{
    cluster::{
        model::{error::ClusterError, event::ClusterEvent, state::Phase},
        planner::auto_events::description,
        protocol::wire::Order,
    },
    config::backend::Candidacy,
};

/// Records the cluster's formation, and the registered nodes that are not members yet.
pub(super) async fn admit(
    shared: &ClusterContext,
    records: &mut StateStore,
) -> Result<(), ClusterError> {
    for node in shared.live_nodes() {
        let (member, address) = (node.member, node.address);
        if records.state.newest(member.node) >= Some(member) {
            continue;
        }
        // A member without a description would lower the cluster's level.
        let Some(about) = shared.view().about.remove(&member) else { continue };
        let reason = "registered in the database".to_owned();
        let mut events = match records.state.cluster_id {
            Some(_) => vec![
                ClusterEvent::Joining { member, address, token: 0, reason: reason.clone() },
                ClusterEvent::Joined { member, reason },
            ],
            None => vec![ClusterEvent::Formed {
                cluster_id: shared.identity().cluster_id,
                name: shared.config.cluster.name.clone(),
                shards: shared.groups.shard_map().initial(),
                replication: 0,
                member,
                address,
                reason,
            }],
        };
        events.push(description(member, about));
        for batch in events.chunks(shared.config.log.max_batch_events) {
            records.record_all(batch).await?;
        }
        shared.set_state(&records.state);
    }
    Ok(())
}

/// Decides whether this node should own shards.
#[derive(Default)]
pub(super) struct Candidate {
    in_minority_since: Option<Instant>,
}

impl Candidate {
    pub(super) fn update(&mut self, shared: &Arc<ClusterContext>) {
        let Some(storage) = &shared.storage else { return };
        if shared.removal().is_some() {
            return storage.leases.set_candidacy(Candidacy::Withdrawn);
        }
        shared.problem("the database", storage.leases.nodes().err().map(|it| it.to_string()));
        let state = shared.state();
        let me = shared.me;
        let is_isolated = self.is_isolated(shared);
        shared.is_isolated.store(is_isolated, Relaxed);
        let is_fit = state.keeps(me) && state.drained(me).is_none() && !shared.about().stopping;
        storage.leases.set_candidacy(match is_fit && !is_isolated {
            true => Candidacy::Preferred,
            false => Candidacy::LastResort,
        });
        if is_isolated {
            give_shards_away(shared);
        }
    }

    /// Returns whether this node reaches the database but only a minority of the live members. Of
    /// two equal parts, the one with the lowest node number counts as the majority.
    fn is_isolated(&mut self, shared: &ClusterContext) -> bool {
        let (state, nodes) = (shared.state(), shared.live_nodes());
        let members = nodes.iter().map(|node| node.member);
        let members = members.filter(|member| state.phase_of(*member) == Some(Phase::Joined));
        let reached = members.clone().filter(|member| shared.reaches(*member)).count();
        let wins_tie = members.clone().min().is_none_or(|lowest| shared.reaches(lowest));
        let is_minority = 2 * reached + usize::from(wins_tie) <= members.count();
        self.in_minority_since =
            is_minority.then(|| self.in_minority_since.unwrap_or_else(Instant::now));
        // A node that has died stays registered for the length of its lease.
        let limit = 2 * Duration::from_millis(shared.config.journal.lease_ms);
        self.in_minority_since.is_some_and(|since| since.elapsed() > limit)
    }
}

/// Transfers this node's shards to the nodes that it cannot reach.
fn give_shards_away(shared: &Arc<ClusterContext>) {
    let mut others = shared.live_nodes();
    others.retain(|node| node.is_preferred && !shared.reaches(node.member));
    let led = shared.led().into_iter().filter(|group| !group.executing);
    for (group, to) in led.zip(others.iter().map(|node| node.member).cycle()) {
        let ours = shared.clone();
        shared.spawn(async move {
            let result = run(&ours, group.shard, Order::Transfer { to }, None).await;
            tracing::warn!(shard = group.shard.0, %to, ?result, "attempted a shard handoff, \
                because this node cannot reach most other nodes");
        });
    }
}
