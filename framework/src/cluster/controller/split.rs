//! Splitting a shard.
//!
//! The cluster leader records `split-started`, and orders the shard's leader to split until the
//! result is recorded. That node commits the split in the shard's own log, and reports its new shard
//! map. The cluster leader records `shard-split`, from which all other nodes learn of it.

use std::{sync::Arc, time::Duration};

use duractor_journal::{JournalError, ShardId};

use super::{context::ClusterContext, handoff_hooks::HandoffHooks, state_store::StateStore};
use crate::cluster::{
    model::{
        error::{ClusterError, RejectReason},
        event::{ClusterEvent, state_entity},
        lineage::lineage_entity,
        state::ClusterState,
        view::View,
    },
    planner::{
        balance_status::BalanceStatus,
        split_advice::{SplitAdvice, advise},
    },
};

/// Returns what decides the advice for a cluster of `nodes` nodes.
pub(crate) fn size_of(
    shared: &ClusterContext,
    state: &ClusterState,
    nodes: usize,
) -> (u64, u64, u16) {
    // With a database, shard 0 costs no more than any other.
    let state_replicas = if state.has_shared_storage() { 0 } else { shared.config.state_replicas };
    (nodes as u64, state.replication.into(), state_replicas)
}

/// Starts a split on the cluster leader, unless the shard is already deeper than `depth`.
pub(super) async fn start(
    records: &mut StateStore,
    (shard, depth): (ShardId, u32),
    reason: String,
) -> Result<(), ClusterError> {
    if shard.0 >= records.map.count() {
        return Err(RejectReason::UnknownShard { shard }.into());
    }
    match records.splitting {
        _ if records.map.depth(shard) > depth => return Ok(()),
        Some(other) if other == shard => return Ok(()),
        Some(other) => {
            return Err(RejectReason::NotNow { reason: format!("{other} is being split") }.into());
        }
        None => {}
    }
    if let Err(error) = records.map.split(shard, []) {
        return Err(RejectReason::CannotSplit { shard, reason: error.to_string() }.into());
    }
    records.record(&ClusterEvent::SplitStarted { shard, reason }).await
}

/// Starts the next split that the number of nodes calls for, if splits are automatic.
pub(super) async fn start_if_outgrown(
    (shared, records): (&ClusterContext, &mut StateStore),
    view: &View,
) -> Result<(), ClusterError> {
    let state = &records.state;
    if records.splitting.is_some()
        || !shared.groups.can_split()
        || state.held_back().is_some()
        || !shared.config.splits_automatically(records.map.initial())
    {
        return Ok(());
    }
    let is_settled = |member: &_| view.up.get(member).is_some_and(|ms| *ms >= view.settle_ms);
    let nodes = state.placed().filter(|member| state.keeps(*member) && is_settled(member)).count();
    // Load is left out, because a burst would cause a split that cannot be undone.
    let advice = advise(&records.map, size_of(shared, state, nodes), &BalanceStatus::default());
    let Some(SplitAdvice { shard, reason }) = advice.first() else { return Ok(()) };
    records.record(&ClusterEvent::SplitStarted { shard: *shard, reason: reason.to_string() }).await
}

/// Makes this node's journal adopt the splits that are recorded or were reported.
pub(super) async fn adopt(
    shared: &ClusterContext,
    records: &StateStore,
) -> Result<(), JournalError> {
    let reported = shared.reported_map.lock().take();
    for map in reported.into_iter().chain([records.map.clone()]) {
        if map.count() > shared.groups.shards() {
            shared.groups.adopt_shard_map(map).await?;
        }
    }
    Ok(())
}

/// Records the splits that the cluster leader's journal has, and the cluster state lacks.
pub(super) async fn record(
    shared: &ClusterContext,
    records: &mut StateStore,
) -> Result<(), ClusterError> {
    let map = shared.groups.shard_map().get();
    while let Some(split) = map.origin(ShardId(records.map.count())) {
        records.record(&ClusterEvent::ShardSplit { split: split.clone() }).await?;
    }
    Ok(())
}

/// Splits a shard that this node leads, unless there are already more than `shards` shards. Its
/// work stops as for a handoff, in which singletons get `finish` to return.
pub(super) async fn run(
    shared: &ClusterContext,
    hooks: Option<Arc<dyn HandoffHooks>>,
    (shard, shards): (ShardId, u16),
    finish: Duration,
) -> Result<(), JournalError> {
    let groups = &shared.groups;
    let rejected = |reason| JournalError::Membership { shard, reason };
    if groups.shards() < shards {
        return Err(rejected("its leader has not learned of the previous split yet".to_owned()));
    }
    if groups.shards() > shards {
        return Ok(());
    }
    let check = async || match &hooks {
        Some(hooks) => hooks.check_split(shard).await.map_err(rejected),
        None => Ok(Vec::new()),
    };
    // Avoid a needless pause. The check that counts follows the claim.
    check().await?;
    let _stopped = match hooks.clone() {
        Some(hooks) => Some(hooks.hand_over(shard, shared.me, finish).await),
        None => None,
    };
    // Fences all earlier writes, including an earlier attempt of this split.
    let epoch = groups.claim(shard).await?;
    if groups.shards() > shards {
        return Ok(());
    }
    let mut pinned = check().await?;
    let initial = groups.shard_map().initial();
    if shard == ShardId(0) {
        pinned.extend([state_entity(initial), lineage_entity(initial)].into_iter().flatten());
    }
    groups.split(shard, epoch, pinned).await.map(drop)
}
