//! The completion of a cluster that node 1 forms under `cluster.bootstrap_expect`.
//!
//! While its stage is [`Stage::Founding`], node 1 admits only the other founders, and its start does
//! not return. No entities have run, so the groups can gain their voters without the handoff hooks,
//! and the first write is already replicated.

use std::{collections::BTreeSet, time::Duration};

use duractor_journal::{JournalError, Member, NodeId, Role, ShardId};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::{context::ClusterContext, execute::limited, state_store::StateStore};
use crate::cluster::{
    data_dir::identity::Stage,
    model::{
        error::ClusterError,
        event::ClusterEvent,
        state::{ClusterState, Phase},
    },
    protocol::{census::list, join::REMINDER_INTERVAL, wire::Request},
};

/// The time limit for one attempt to change a group. The manager handles no requests meanwhile.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// The polling interval while waiting for the manager.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Returns whether this node's stage allows it to decide a request.
pub(crate) fn may_decide(shared: &ClusterContext, request: &Request) -> bool {
    match (shared.identity().stage, request) {
        (Stage::Member, _) => true,
        // Any other node could hold the cluster while all founders are empty.
        (Stage::Founding, Request::Join { node, .. }) => {
            node.0 <= shared.config.bootstrap_expect && shared.state().cluster_id.is_some()
        }
        _ => false,
    }
}

/// Returns the founders, or the nodes that are not yet connected as members. A node connects as a
/// member only after it has stored the cluster's id.
fn founders(shared: &ClusterContext, state: &ClusterState) -> Result<Vec<Member>, Vec<NodeId>> {
    let mut members = vec![shared.me];
    let mut missing = Vec::new();
    for node in (2..=shared.config.bootstrap_expect).map(NodeId) {
        match state.newest(node).filter(|member| shared.gate.is_admitted(*member)) {
            Some(member) => members.push(member),
            None => missing.push(node),
        }
    }
    if missing.is_empty() { Ok(members) } else { Err(missing) }
}

/// Returns whether shard 0 has other voters, which it gets in the last step of [`complete`].
pub(crate) fn is_complete(shared: &ClusterContext) -> bool {
    let group = shared.groups.group(ShardId(0));
    group.voters.len() > 1 && (!group.changing || group.role != Role::Leader)
}

/// Replicates the groups to the founders and records that these have joined. Returns `false` if
/// that is not possible yet. Can be repeated after a failure or a crash.
pub(crate) async fn complete(
    shared: &ClusterContext,
    records: &mut StateStore,
) -> Result<bool, ClusterError> {
    if planted!(FoundersNotAwaited) {
        return Ok(true);
    }
    let Ok(founders) = founders(shared, &records.state) else { return Ok(false) };
    let alone = BTreeSet::from([shared.me]);
    let all = BTreeSet::from_iter(founders.iter().copied());
    // The planner spreads the replicas later if there are more founders than replicas.
    let voters: BTreeSet<Member> =
        founders.iter().copied().take(records.state.replication.into()).collect();
    let others = (1..records.state.shards).map(|shard| replicate(shared, ShardId(shard), &voters));
    let replicated = join_all(others).await;
    replicated.into_iter().collect::<Result<(), JournalError>>()?;

    // Shard 0 goes last, because another node can lead the cluster once it votes there.
    if shared.groups.group(ShardId(0)).voters == alone {
        catch_up(shared, ShardId(0), &all - &alone).await?;
    }
    // One batch, so that no founder is ready before the others have joined.
    let mut joined = Vec::new();
    for member in founders {
        if records.state.phase_of(member) == Some(Phase::Joining) {
            let reason = "one of the nodes that formed the cluster".to_owned();
            joined.push(ClusterEvent::Joined { member, reason });
        }
    }
    for batch in joined.chunks(shared.config.log.max_batch_events) {
        records.record_all(batch).await?;
    }
    change(shared, ShardId(0), voters.clone(), &all - &voters).await?;
    Ok(true)
}

/// Gives a group its voters, unless an earlier attempt did.
async fn replicate(
    shared: &ClusterContext,
    shard: ShardId,
    voters: &BTreeSet<Member>,
) -> Result<(), JournalError> {
    if shared.groups.group(shard).voters.len() > 1 {
        return Ok(());
    }
    catch_up(shared, shard, voters - &BTreeSet::from([shared.me])).await?;
    change(shared, shard, voters.clone(), BTreeSet::new()).await
}

/// Adds learners to a group in which only this node votes, and waits until they have its log.
async fn catch_up(
    shared: &ClusterContext,
    shard: ShardId,
    learners: BTreeSet<Member>,
) -> Result<(), JournalError> {
    change(shared, shard, [shared.me].into(), learners.clone()).await?;
    limited(shard, CHANGE_TIMEOUT, shared.groups.catch_up(shard, learners)).await
}

async fn change(
    shared: &ClusterContext,
    shard: ShardId,
    voters: BTreeSet<Member>,
    learners: BTreeSet<Member>,
) -> Result<(), JournalError> {
    let group = shared.groups.group(shard);
    if group.voters == voters && group.learners == learners && !group.changing {
        return Ok(());
    }
    limited(shard, CHANGE_TIMEOUT, shared.groups.change_members(shard, voters, learners)).await
}

/// Waits, without a time limit, until this node is no longer founding its cluster.
///
/// # Errors
///
/// Returns an error if the log stops or the node was replaced.
pub(crate) async fn wait(shared: &ClusterContext) -> Result<(), ClusterError> {
    let mut remind_at = Instant::now() + CHANGE_TIMEOUT;
    while shared.identity().stage == Stage::Founding {
        if let Some(error) = shared.log_failure() {
            return Err(error.into());
        }
        if let Some(rejection) = shared.removal() {
            return Err(rejection.clone().into());
        }
        if Instant::now() >= remind_at {
            remind_at = Instant::now() + REMINDER_INTERVAL;
            let reason = match founders(shared, &shared.state()) {
                Ok(_) => "the shards are being replicated".to_owned(),
                Err(missing) => format!("not connected as members: {}", list(&missing)),
            };
            tracing::warn!(reason, "waiting for the expected nodes to join the new cluster");
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
