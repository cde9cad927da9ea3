//! The cluster's balance status, as seen by the leader of shard 0. Pure.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
};

use duractor_journal::Term;
use serde::{Deserialize, Serialize};

use super::{
    dry_run::{RebalancePlan, WhatIf, forecast},
    moves::MoveStatus,
    reachability::MemberHealth,
    safety_checks::{DrainStatus, drain_status},
};
use crate::cluster::model::{
    load::ShardLoad,
    state::ClusterState,
    view::{GroupReport, View},
};

/// The maximum number of hot shards, and of hot entities, that are listed.
const TOP: usize = 10;
/// The minimum commands per second for a shard to count as hot.
const HOT_SHARD_PER_S: u64 = 200;
/// A shard is hot if its load is at least this multiple of the average.
const HOT_FACTOR: u64 = 3;
/// The minimum commands per second for an entity to count as hot.
const HOT_ENTITY_PER_S: u64 = 100;

/// The cluster's balance status, as seen by the leader of shard 0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BalanceStatus {
    /// The revision of the cluster state that this status is based on.
    pub revision: u64,
    /// The reason why rebalancing is suspended, if it is.
    pub held_back: Option<String>,
    /// The number of shards whose replicas and leader are where they belong.
    pub in_place: usize,
    /// The shards that are being moved.
    pub moving: Vec<u16>,
    /// The target and progress of each move, including copies to lagging replicas.
    #[serde(default)]
    pub moves: Vec<MoveStatus>,
    /// The shards that are waiting to be moved.
    pub waiting: Vec<u16>,
    /// The shards without a reported leader.
    pub unknown: Vec<u16>,
    /// The drained nodes and their progress.
    pub drains: Vec<DrainStatus>,
    /// The members, such as `2.1`, whose replicas were reassigned because they were unreachable for
    /// too long.
    pub absent: Vec<String>,
    /// The health of each member: its reachability, its log latency, and whether it is barred from
    /// leading.
    #[serde(default)]
    pub sights: Vec<MemberHealth>,
    /// The total commands per second across all shards.
    pub commands_per_s: u64,
    /// The shards with much more load than the others, hottest first.
    pub hot_shards: Vec<HotShard>,
    /// The entities with a high load, hottest first. Estimated by sampling.
    pub hot_entities: Vec<HotEntity>,
    /// The cluster leader's count for
    /// [`ClusterStatus::failures_survived`](crate::cluster::ClusterStatus::failures_survived).
    /// `None` if its release does not count.
    #[serde(default)]
    pub failures_survived: Option<u32>,
}

/// A shard with much more load than the others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HotShard {
    /// The shard.
    pub shard: u16,
    /// Commands per second.
    pub commands_per_s: u64,
}

/// An entity with a high load.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HotEntity {
    /// The entity's shard.
    pub shard: u16,
    /// The entity's kind and key, such as `order/17`.
    pub entity: String,
    /// The estimated commands per second.
    pub commands_per_s: u64,
}

/// Hashes everything whose change must be reported immediately: liveness, health, leaders and steps
/// in progress.
pub(crate) fn digest(term: Term, state: &ClusterState, view: &View) -> u64 {
    let mut digest = DefaultHasher::new();
    (term, state.revision, &view.sick, &view.busy).hash(&mut digest);
    view.up.keys().for_each(|member| member.hash(&mut digest));
    for group in view.groups.values() {
        (group.shard, group.leader, group.changing, &group.voters).hash(&mut digest);
    }
    digest.finish()
}

/// Builds the balance status, without the members' health and the failures survived. `moves` are
/// the moves in progress.
pub(crate) fn overview(state: &ClusterState, view: &View, moves: Vec<MoveStatus>) -> BalanceStatus {
    // A dry run without a hypothetical change cannot fail.
    let RebalancePlan { moves: wanted, unknown, held_back, .. } =
        forecast(state, view, WhatIf::Nothing).unwrap_or_default();
    let changes = |group: &&GroupReport| group.changing || group.newcomers().next().is_some();
    let changing = view.groups.values().filter(changes).map(|group| &group.shard);
    let moving: BTreeSet<u16> = view.busy.iter().chain(changing).map(|shard| shard.0).collect();
    let waiting: BTreeSet<u16> = wanted.iter().map(|one| one.shard).collect();
    let waiting: Vec<u16> = waiting.difference(&moving).copied().collect();
    let known = usize::from(state.shards).saturating_sub(unknown.len());
    let absent = state.current().filter(|(_, known)| known.absent_since_ms.is_some());
    let loads: Vec<&ShardLoad> = view.loads.values().collect();
    BalanceStatus {
        revision: state.revision,
        held_back,
        in_place: known.saturating_sub(moving.len() + waiting.len()),
        moving: moving.into_iter().collect(),
        moves,
        waiting,
        unknown,
        drains: state.current().filter_map(|(it, _)| drain_status(state, view, *it)).collect(),
        absent: absent.map(|(member, _)| member.to_string()).collect(),
        sights: Vec::new(),
        commands_per_s: loads.iter().map(|load| load.commands_per_s).sum(),
        hot_shards: hot_shards(&loads, u64::from(state.shards.max(1))),
        hot_entities: hot_entities(&loads),
        failures_survived: None,
    }
}

fn hot_shards(loads: &[&ShardLoad], shards: u64) -> Vec<HotShard> {
    let average = loads.iter().map(|load| load.commands_per_s).sum::<u64>() / shards;
    let least = HOT_SHARD_PER_S.max(HOT_FACTOR * average);
    let hot = loads.iter().filter(|load| load.commands_per_s >= least);
    let mut hot: Vec<HotShard> = hot
        .map(|load| HotShard { shard: load.shard.0, commands_per_s: load.commands_per_s })
        .collect();
    hot.sort_by_key(|hot| (std::cmp::Reverse(hot.commands_per_s), hot.shard));
    hot.truncate(TOP);
    hot
}

fn hot_entities(loads: &[&ShardLoad]) -> Vec<HotEntity> {
    let mut hot = Vec::new();
    for load in loads {
        for &(ref entity, commands_per_s) in &load.entities {
            if commands_per_s >= HOT_ENTITY_PER_S {
                hot.push(HotEntity { shard: load.shard.0, entity: entity.clone(), commands_per_s });
            }
        }
    }
    hot.sort_by(|a, b| {
        b.commands_per_s.cmp(&a.commands_per_s).then_with(|| a.entity.cmp(&b.entity))
    });
    hot.truncate(TOP);
    hot
}

#[cfg(test)]
mod tests {
    use duractor_journal::{Member, ShardId};

    use super::*;

    #[test]
    fn digest_ignores_frequently_changing_values() {
        let (state, mut view) = (ClusterState::default(), View::default());
        let member = Member::new(1, 1);
        view.up.insert(member, 5);
        let before = digest(Term(1), &state, &view);
        view.up.insert(member, 205);
        view.loads.insert(ShardId(0), ShardLoad::new(ShardId(0), 100));
        assert_eq!(digest(Term(1), &state, &view), before);
        assert_ne!(digest(Term(2), &state, &view), before);
        view.sick.insert(member, "its log is slow".into());
        assert_ne!(digest(Term(1), &state, &view), before);
    }
}
