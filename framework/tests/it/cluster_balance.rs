//! Tests of load-based leadership balancing: it converges, and it ignores noise.

use duractor::cluster::{
    balance::{Balancer, Rules},
    load::ShardLoad,
    placement::place,
    view::View,
};

use crate::{
    cluster_world::model::{formed, member, record, report},
    common::*,
};

const RULES: Rules =
    Rules { margin_percent: 30, least_per_s: 1_000, hold_ms: 20_000, pause_ms: 30_000 };

/// Model of a cluster whose placement starts out balanced.
struct Model {
    state: ClusterState,
    view: View,
    now_ms: u64,
    balancer: Balancer,
}

impl Model {
    fn new(nodes: u32, shards: u16) -> Self {
        let state = formed(shards);
        let (view, balancer) = (View::default(), Balancer::default());
        let mut model = Self { state, view, now_ms: 0, balancer };
        let (address, reason) = (String::new, String::new);

        for node in 2..=nodes {
            let member = member(node);
            let joining =
                ClusterEvent::Joining { member, address: address(), token: 1, reason: reason() };
            model.record(&joining);
            model.record(&ClusterEvent::Joined { member, reason: reason() });
        }
        let nodes = (1..=nodes).map(NodeId).collect();
        for (n, place) in place(&nodes, shards, 3).into_iter().enumerate() {
            let shard = ShardId(n as u16);
            let mut group = report(shard, member(place.preferred.0), 9);
            group.voters = place.voters.iter().map(|node| member(node.0)).collect();
            group.replicated = group.voters.iter().map(|voter| (*voter, Some(9))).collect();
            model.view.groups.insert(shard, group);
        }
        model.view.up = nodes.iter().map(|node| (member(node.0), u64::MAX)).collect();
        model
    }

    fn record(&mut self, event: &ClusterEvent) {
        record(&mut self.state, event);
    }

    /// Advances time by one second. Returns whether a leadership moved.
    fn second(&mut self, loads: &[u64]) -> bool {
        self.now_ms += 1_000;
        let load = |(n, per_s): (usize, &u64)| {
            let shard = ShardId(n as u16);
            (shard, ShardLoad::new(shard, *per_s))
        };
        self.view.loads = loads.iter().enumerate().map(load).collect();
        let event = self.balancer.look(&self.state, &self.view, RULES, self.now_ms);
        let Some(event) = event else { return false };
        self.record(&event);
        let ClusterEvent::LeaderPreferred { shard, node: Some(node), .. } = event else {
            panic!("{event:?}")
        };
        let group = self.view.groups.get_mut(&shard).expect("there");
        let to = Member { node, incarnation: 1 };
        assert!(group.voters.contains(&to) && group.leader != to);
        group.leader = to;
        true
    }

    fn highest(&self, loads: &[u64]) -> u64 {
        let mut node_loads: BTreeMap<Member, u64> = BTreeMap::new();
        for (n, per_s) in loads.iter().enumerate() {
            *node_loads.entry(self.view.groups[&ShardId(n as u16)].leader).or_default() += per_s;
        }
        node_loads.into_values().max().unwrap_or(0)
    }
}

#[test]
fn sustained_hot_shards_on_one_node_are_spread() {
    let mut model = Model::new(3, 12);
    let leader = model.view.groups[&ShardId(0)].leader;
    let loads: Vec<u64> = (0..12)
        .map(|n| if model.view.groups[&ShardId(n)].leader == leader { 2_500 } else { 100 })
        .collect();
    let hot = loads.iter().filter(|load| **load > 100).count() as u64;
    assert_eq!(model.highest(&loads), hot * 2_500);
    // A short burst does not trigger a move.
    for _ in 0..19 {
        assert!(!model.second(&loads));
    }
    assert!(!model.second(&[100; 12]));
    for _ in 0..20 {
        assert!(!model.second(&loads));
    }
    assert!(model.second(&loads));
    for _ in 0..600 {
        model.second(&loads);
    }
    assert!(model.highest(&loads) <= 5_700, "{}", model.highest(&loads));
    // Leaders pinned by an operator do not move.
    let mut pinned = Model::new(3, 12);
    for shard in (0..12).map(ShardId) {
        let node = Some(pinned.view.groups[&shard].leader.node);
        let reason = String::new();
        pinned.record(&ClusterEvent::LeaderPreferred { shard, node, pinned: true, reason });
    }
    assert!((0..100).all(|_| !pinned.second(&loads)));
}

mod slow {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 128,
            failure_persistence: None,
            ..Default::default()
        })]

        #[test]
        #[ignore = "slow; .ci/full runs it"]
        fn balancing_converges_without_raising_peak_load(
            nodes in 3..7_u32,
            loads in prop::collection::vec(prop_oneof![3 => 0..500_u64, 1 => 500..20_000_u64], 1..24),
        ) {
            let mut model = Model::new(nodes, loads.len() as u16);
            let before = model.highest(&loads);
            let (mut moves, mut quiet, mut last) = (0, 0, None::<u64>);
            while quiet < 300 {
                if model.second(&loads) {
                    moves += 1;
                    quiet = 0;
                    prop_assert!(last.is_none_or(|at| model.now_ms - at >= RULES.pause_ms));
                    last = Some(model.now_ms);
                } else {
                    quiet += 1;
                }
                prop_assert!(moves <= 2 * loads.len(), "balancing does not converge");
            }
            prop_assert!(model.highest(&loads) <= before);
        }

        #[test]
        #[ignore = "slow; .ci/full runs it"]
        fn noise_causes_no_moves(
            seconds in prop::collection::vec(prop::collection::vec(900..1_100_u64, 12), 200),
        ) {
            // 12 shards on 3 nodes, 4 each, with loads within 10% of the mean.
            let mut model = Model::new(3, 12);
            for loads in &seconds {
                prop_assert!(!model.second(loads));
            }
        }
    }
}
