//! Load-based leader balancing. Pure, apart from the timestamps that it keeps.
//!
//! [`placement`](super::placement) spreads leaderships evenly by count, which leaves the load
//! uneven if some shards are much busier than others. The cluster leader then sets a preferred
//! leader for one shard at a time. It does so only if all of these hold:
//!
//! - A node's load has exceeded its share by a margin, continuously, for some time.
//! - After the move, the receiving node's load is clearly below the other node's previous load.
//! - Enough time has passed since the last such move, and no other change is pending.
//!
//! Each move reduces the highest loads, so balancing converges, and noise within the margin moves
//! nothing.

use std::collections::BTreeMap;

use duractor_journal::{Member, ShardId};

use super::desired::placement;
use crate::cluster::model::{event::ClusterEvent, state::ClusterState, view::View};

/// The thresholds for moving a leadership because of load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rules {
    /// How far a node's load must exceed its share, as a percentage of that share. 0 disables load
    /// balancing.
    pub margin_percent: u64,
    /// The total commands per second, across all shards, below which nothing moves.
    pub least_per_s: u64,
    /// How long the imbalance must persist, in milliseconds.
    pub hold_ms: u64,
    /// The minimum time between moves, in milliseconds.
    pub pause_ms: u64,
}

impl Rules {
    /// Creates rules with this margin, a minimum of 1,000 commands per second, a hold time of 20 s
    /// and 30 s between moves.
    #[must_use]
    pub fn of_margin(margin_percent: u64) -> Self {
        Self { margin_percent, least_per_s: 1_000, hold_ms: 20_000, pause_ms: 30_000 }
    }
}

/// The load balancer's state between evaluations.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Balancer {
    /// When the current imbalance began.
    since_ms: Option<u64>,
    /// When a leadership was last moved.
    moved_ms: Option<u64>,
}

impl Balancer {
    /// Evaluates the loads and returns the event to record, if any. `now_ms` is a monotonic time in
    /// milliseconds.
    pub fn look(
        &mut self,
        state: &ClusterState,
        view: &View,
        rules: Rules,
        now_ms: u64,
    ) -> Option<ClusterEvent> {
        let Some((shard, from, to)) = best_move(state, view, rules) else {
            self.since_ms = None;
            return None;
        };
        let since = *self.since_ms.get_or_insert(now_ms);
        let persistent = now_ms.saturating_sub(since) >= rules.hold_ms;
        let cooled_down =
            self.moved_ms.is_none_or(|at| now_ms.saturating_sub(at) >= rules.pause_ms);
        if !persistent || !cooled_down {
            return None;
        }
        (self.since_ms, self.moved_ms) = (None, Some(now_ms));
        let node = Some(to.node);
        let pinned = false;
        let reason = format!("{from} has more than its share of the load");
        Some(ClusterEvent::LeaderPreferred { shard, node, pinned, reason })
    }
}

/// Returns the move that helps most, if any helps.
fn best_move(state: &ClusterState, view: &View, rules: Rules) -> Option<(ShardId, Member, Member)> {
    if rules.margin_percent == 0 || (state.held_back().is_some() && !planted!(PauseForgotten)) {
        return None;
    }
    let places = placement(state, view).places();
    let group = |n: usize| view.groups.get(&ShardId(n as u16));
    // Do not decide based on load that is about to move anyway.
    let in_place = places.iter().enumerate().all(|(n, place)| {
        group(n).is_some_and(|group| !group.changing && group.leader.node == place.preferred)
    });
    if places.is_empty() || !in_place || !view.busy.is_empty() {
        return None;
    }
    let eligible = state.sharing().into_values().filter(|member| {
        view.up.contains_key(member) && state.drained(*member).is_none() && state.keeps(*member)
    });
    let mut node_load: BTreeMap<Member, NodeLoad> =
        eligible.map(|member| (member, NodeLoad::new(state, member))).collect();
    for (shard, load) in &view.loads {
        let leader = view.groups.get(shard)?.leader;
        node_load.get_mut(&leader)?.rate += load.commands_per_s;
    }
    let total: u64 = node_load.values().map(|node_load| node_load.rate).sum();
    let weight: u64 = node_load.values().map(|node_load| node_load.weight).sum();
    if total < rules.least_per_s || weight == 0 {
        return None;
    }
    let share = u128::from(total) * SCALE / u128::from(weight);
    let margin = share * u128::from(rules.margin_percent) / 100;
    let mut hot: Vec<(&Member, &NodeLoad)> =
        node_load.iter().filter(|(_, node_load)| node_load.weighted(0) > share + margin).collect();
    hot.sort_by_key(|(member, node_load)| (std::cmp::Reverse(node_load.weighted(0)), **member));
    hot.into_iter().find_map(|(from, has)| {
        let mut best: Option<(u128, ShardId, Member)> = None;
        for (n, place) in places.iter().enumerate() {
            let shard = ShardId(n as u16);
            let Some(group) = group(n).filter(|group| group.leader == *from) else { continue };
            let rate = view.loads.get(&shard).map_or(0, |load| load.commands_per_s);
            if rate == 0 || is_constrained(state, shard) {
                continue;
            }
            let fit = |to: &&Member| view.can_lead(state, group, **to) && **to != *from;
            for to in
                group.voters.iter().filter(|to| place.candidates.contains(&to.node)).filter(fit)
            {
                let Some(gets) = node_load.get(to) else { continue };
                let weighted = gets.weighted(rate as i128).max(has.weighted(-(rate as i128)));
                if weighted + margin / 2 < has.weighted(0)
                    && best.is_none_or(|known| (weighted, shard, *to) < known)
                {
                    best = Some((weighted, shard, *to));
                }
            }
        }
        best.map(|(_, shard, to)| (shard, *from, to))
    })
}

/// Returns whether the shard has a pinned leader or an affinity.
fn is_constrained(state: &ClusterState, shard: ShardId) -> bool {
    let pinned = state.settings.leaders.get(&shard).is_some_and(|request| request.pinned);
    pinned || state.settings.affinity.contains_key(&shard)
}

/// The fixed-point scale of load per weight.
const SCALE: u128 = 1 << 20;

/// A node's load and weight.
struct NodeLoad {
    rate: u64,
    weight: u64,
}

impl NodeLoad {
    fn new(state: &ClusterState, member: Member) -> Self {
        let known = state.members.get(&member);
        let weight = known.map_or(1, |known| u64::from(known.properties.weight.max(1)));
        Self { rate: 0, weight }
    }

    /// Returns the scaled load per weight, after adding `more` commands per second.
    fn weighted(&self, more: i128) -> u128 {
        let rate = u128::try_from(i128::from(self.rate) + more).unwrap_or(0);
        rate * SCALE / u128::from(self.weight)
    }
}
