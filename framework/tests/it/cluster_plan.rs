//! Tests of the planner in isolation: plans for random clusters are executed step by step, and
//! invariants are checked at every step.

use duractor::cluster::{
    Phase,
    checks::{check_drain, drain_status},
    event::LEVEL,
    forecast::forecast,
    placement::place,
    plan::{GroupReport, Step, View, check_removal, plan},
    properties::{MemberReport, Properties},
};
use proptest::prelude::*;

use crate::{
    cluster_world::model::{formed, member, record, report},
    common::*,
};

const SHARDS: u16 = 8;

fn members(nodes: &[u32]) -> BTreeSet<Member> {
    nodes.iter().copied().map(member).collect()
}

struct Model {
    state: ClusterState,
    view: View,
}

impl Model {
    /// Creates a single-node cluster.
    fn new() -> Self {
        let mut model = Self { state: formed(SHARDS), view: View::default() };

        model.view.replace_after_ms = 1_000;
        for shard in (0..SHARDS).map(ShardId) {
            model.view.groups.insert(shard, report(shard, member(1), 1_000));
        }
        model.set_up(member(1), true);
        model
    }

    fn record(&mut self, event: &ClusterEvent) {
        record(&mut self.state, event);
    }

    fn join(&mut self, member: Member) {
        let (address, reason) = (String::new(), String::new());
        self.record(&ClusterEvent::Joining { member, address, token: 1, reason });
        self.record(&ClusterEvent::Described {
            member,
            roles: Vec::new(),
            zone: String::new(),
            rack: String::new(),
            version: String::new(),
            weight: Properties::default().weight,
            level: LEVEL,
            reason: String::new(),
        });
        self.set_up(member, true);
    }

    fn set_up(&mut self, member: Member, up: bool) {
        if up {
            self.view.up.insert(member, u64::MAX);
            self.view.down.remove(&member);
            let about = MemberReport {
                properties: Properties::default(),
                level: LEVEL,
                stopping: false,
                reaches: Vec::new(),
                revision: u64::MAX,
                log_delay_ms: 0,
                probes: true,
                disk_full: false,
            };
            self.view.about.insert(member, about);
        } else {
            self.view.up.remove(&member);
            self.view.about.remove(&member);
        }
        self.elect();
    }

    /// Records an operator's drain request, unless it is rejected.
    fn drain(&mut self, member: Member, mode: DrainMode) -> Result<(), RejectReason> {
        check_drain(&self.state, &self.view, member, mode)?;
        let decommission = mode == DrainMode::Decommission;
        self.record(&ClusterEvent::Draining { member, decommission, reason: String::new() });
        Ok(())
    }

    /// Models Raft: a group whose leader is down elects another if it can.
    fn elect(&mut self) {
        let up = &self.view.up;
        for group in self.view.groups.values_mut() {
            let mut there = group.voters.iter().filter(|voter| up.contains_key(voter)).copied();
            if !up.contains_key(&group.leader) || !group.voters.contains(&group.leader) {
                group.leader = there.next().unwrap_or(group.leader);
            }
            let others = group.voters.iter().chain(&group.learners);
            group.replicated = others.map(|m| (*m, up.contains_key(m).then_some(1_000))).collect();
        }
    }

    fn plan(&self) -> Vec<Step> {
        plan(&self.state, &self.view)
    }

    fn has_quorum(&self, voters: &BTreeSet<Member>) -> bool {
        voters.iter().filter(|voter| self.view.up.contains_key(voter)).count() * 2 > voters.len()
    }

    /// Executes and checks one round of planned steps. Returns `false` if there was nothing to do.
    fn step(&mut self) -> bool {
        let steps = self.plan();
        let mut transferring = BTreeSet::new();
        for step in &steps {
            match step.clone() {
                Step::Record(event) => self.record(&event),
                Step::Members { shard, leader, voters, learners } => {
                    let group = &self.view.groups[&shard];
                    assert_eq!(leader, group.leader);
                    assert!(voters.contains(&leader), "a leader must never be removed: {step:?}");
                    assert!(voters.is_disjoint(&learners));
                    assert!(!voters.is_empty() && voters.len() <= 4, "{step:?}");
                    let new = voters.difference(&group.voters);
                    for new in new {
                        assert!(self.view.up.contains_key(new), "{new} cannot be caught up");
                        assert_eq!(self.state.phase_of(*new), Some(Phase::Joined));
                    }
                    if self.has_quorum(&group.voters) {
                        assert!(self.has_quorum(&voters), "{step:?} of {group:?} loses the quorum");
                        let group = self.view.groups.get_mut(&shard).expect("there");
                        (group.voters, group.learners) = (voters, learners);
                    }
                }
                Step::Transfer { shard, leader, to } => {
                    let group = self.view.groups.get_mut(&shard).expect("there");
                    assert_eq!(leader, group.leader);
                    assert!(group.voters.contains(&to) && self.view.up.contains_key(&to));
                    let are_free = transferring.insert(leader) && transferring.insert(to);
                    assert!(are_free, "a node takes part in at most one transfer at a time");
                    group.leader = to;
                }
            }
        }
        self.elect();
        !steps.is_empty()
    }

    /// Executes steps until the plan is empty. Panics if it does not converge.
    fn settle(&mut self) {
        for _ in 0..500 {
            if !self.step() {
                return;
            }
        }
        panic!("planning does not converge: {:?}", self.plan());
    }

    /// Asserts that all groups match the desired placement.
    fn check_placed(&self) {
        let sharing = self.state.sharing();
        let places = place(&self.state.placed_nodes(), SHARDS, 3);
        for (n, place) in places.iter().enumerate() {
            let group = &self.view.groups[&ShardId(n as u16)];
            let voters: BTreeSet<_> = place.voters.iter().map(|node| sharing[node]).collect();
            assert_eq!(group.voters, voters, "shard {n}");
            assert_eq!(group.leader, sharing[&place.preferred], "shard {n}");
            let rest: BTreeSet<_> = sharing.values().copied().collect();
            let learners = if n == 0 { &rest - &voters } else { BTreeSet::new() };
            assert_eq!(group.learners, learners, "shard {n}");
        }
    }
}

#[derive(Debug, Clone)]
enum Action {
    Join(u32),
    Replace(u32),
    Leave(u32),
    Remove(u32),
    Down(u32),
    Up(u32),
    Gone(u32),
    Drain(u32, bool),
    Resume(u32),
    Pause(bool),
    Steps(u8),
}

fn action() -> impl Strategy<Value = Action> {
    let node = 1..8_u32;
    prop_oneof![
        3 => node.clone().prop_map(Action::Join),
        1 => node.clone().prop_map(Action::Replace),
        1 => node.clone().prop_map(Action::Leave),
        1 => node.clone().prop_map(Action::Remove),
        2 => node.clone().prop_map(Action::Down),
        2 => node.clone().prop_map(Action::Up),
        1 => node.clone().prop_map(Action::Gone),
        2 => (node.clone(), any::<bool>()).prop_map(|(node, all)| Action::Drain(node, all)),
        2 => node.prop_map(Action::Resume),
        1 => any::<bool>().prop_map(Action::Pause),
        4 => (1..6_u8).prop_map(Action::Steps),
    ]
}

fn perform(model: &mut Model, what: &Action) {
    let reason = String::new;
    let newest = |model: &Model, node: u32| model.state.newest(NodeId(node));
    let joined = |model: &Model, node: u32| {
        newest(model, node).filter(|m| model.state.phase_of(*m) == Some(Phase::Joined))
    };
    match *what {
        Action::Join(node) => {
            if newest(model, node).is_none() {
                model.join(member(node));
            }
        }
        Action::Replace(node) => {
            let Some(old) = joined(model, node) else { return };
            // A disk that a quorum depends on, such as that of one of two voters, cannot be
            // replaced: its data is lost, and the only remedy is to form a new cluster.
            if check_removal(&model.state, &model.view, old, false).is_err() {
                return;
            }
            model.record(&ClusterEvent::Removing { member: old, reason: reason() });
            model.join(Member { incarnation: old.incarnation + 1, ..old });
        }
        Action::Leave(node) => {
            let Some(member) = joined(model, node) else { return };
            if model.state.sharing().len() > 1 && model.view.up.contains_key(&member) {
                model.record(&ClusterEvent::Leaving { member, reason: reason() });
            }
        }
        Action::Remove(node) => {
            let Some(member) = joined(model, node) else { return };
            if check_removal(&model.state, &model.view, member, false).is_ok() {
                model.record(&ClusterEvent::Removing { member, reason: reason() });
            }
        }
        Action::Down(node) => {
            // Only one node is down at a time: with two of three down, nothing could be decided.
            if model.state.present().keys().all(|member| model.view.up.contains_key(member))
                && let Some(member) = joined(model, node)
            {
                model.set_up(member, false);
            }
        }
        Action::Up(node) => {
            if let Some(member) = newest(model, node) {
                model.set_up(member, true);
            }
        }
        Action::Gone(node) => {
            let Some(member) = newest(model, node) else { return };
            if !model.view.up.contains_key(&member) {
                model.view.down.insert(member, 1_000);
            }
        }
        Action::Drain(node, all) => {
            let Some(member) = joined(model, node) else { return };
            let mode = if all { DrainMode::Decommission } else { DrainMode::Leaderships };
            // Unsafe drains are rejected, which is fine here.
            let _ = model.drain(member, mode);
        }
        Action::Resume(node) => {
            if let Some(member) = joined(model, node) {
                model.record(&ClusterEvent::Resumed { member, reason: reason() });
            }
        }
        Action::Pause(true) => model.record(&ClusterEvent::Paused { reason: reason() }),
        Action::Pause(false) => model.record(&ClusterEvent::Unpaused { reason: reason() }),
        Action::Steps(count) => {
            for _ in 0..count {
                model.step();
            }
        }
    }
}

fn after(history: &[Action]) -> Model {
    let mut model = Model::new();
    history.iter().for_each(|what| perform(&mut model, what));
    model
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, failure_persistence: None, ..Default::default() })]

    #[test]
    fn groups_converge_to_placement_after_any_history(
        history in prop::collection::vec(action(), 1..40),
    ) {
        let mut model = after(&history);
        for member in present(&model) {
            model.set_up(member, true);
            model.record(&ClusterEvent::Resumed { member, reason: String::new() });
        }
        model.record(&ClusterEvent::Unpaused { reason: String::new() });
        model.settle();
        model.check_placed();
        let waiting = [Phase::Joining, Phase::Leaving, Phase::Removing];
        prop_assert_eq!(model.state.in_phase(&waiting).count(), 0);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, failure_persistence: None, ..Default::default() })]

    /// After any history, a drained node ends up without leaderships, and a decommissioned node
    /// without replicas. If all drained nodes are reported as safe to stop, every group has a
    /// quorum without them.
    #[test]
    fn drained_nodes_eventually_become_safe_to_stop(
        history in prop::collection::vec(action(), 1..40),
    ) {
        let mut model = after(&history);
        for member in present(&model) {
            model.set_up(member, true);
        }
        model.record(&ClusterEvent::Unpaused { reason: String::new() });
        model.settle();
        let drained = |mode| {
            let state = &model.state;
            let members = state.in_phase(&[Phase::Joined]);
            members.filter(move |m| state.drained(*m) == Some(mode)).collect::<Vec<_>>()
        };
        let in_maintenance = drained(DrainMode::Leaderships);
        let statuses = |members: &[Member]| -> Vec<_> {
            members.iter().filter_map(|m| drain_status(&model.state, &model.view, *m)).collect()
        };
        let able = model.state.in_phase(&[Phase::Joined]).any(|m| model.state.drained(m).is_none());
        for status in statuses(&drained(DrainMode::Decommission)) {
            prop_assert!(!able || status.done && status.safe_to_stop, "{status:?}");
        }
        let all = statuses(&in_maintenance);
        for status in &all {
            prop_assert!(!status.safe_to_stop || status.leads.is_empty());
        }
        if all.iter().all(|status| status.safe_to_stop) {
            for member in in_maintenance {
                model.view.up.remove(&member);
            }
            for group in model.view.groups.values() {
                prop_assert!(model.has_quorum(&group.voters), "{group:?}");
            }
        }
    }
}

fn present(model: &Model) -> Vec<Member> {
    model.state.in_phase(&[Phase::Joined, Phase::Joining, Phase::Leaving]).collect()
}

fn settled(nodes: u32) -> Model {
    let mut model = Model::new();
    (2..=nodes).for_each(|node| model.join(member(node)));
    model.settle();
    model.check_placed();
    model
}

#[test]
fn settled_cluster_has_empty_plan() {
    let model = settled(5);
    assert_eq!(model.plan(), []);
}

#[test]
fn briefly_down_node_keeps_its_replicas() {
    let mut model = settled(4);
    let before = model.view.groups.clone();
    model.set_up(member(2), false);
    model.settle();
    let voters = |groups: &BTreeMap<ShardId, GroupReport>| {
        groups.values().map(|group| group.voters.clone()).collect::<Vec<_>>()
    };
    assert_eq!(voters(&model.view.groups), voters(&before));
    // It regains its leaderships only after it has been up for `settle_ms`.
    model.set_up(member(2), true);
    model.view.settle_ms = 5_000;
    model.view.up.insert(member(2), 4_999);
    assert_eq!(model.plan(), []);
    model.view.up.insert(member(2), 5_000);
    let steps = model.plan();
    assert!(!steps.is_empty());
    assert!(steps.iter().all(|step| matches!(step, Step::Transfer { to, .. } if *to == member(2))));
}

#[test]
fn lagging_replica_does_not_get_leadership() {
    let mut model = settled(3);
    model.set_up(member(2), false);
    model.settle();
    model.set_up(member(2), true);
    for group in model.view.groups.values_mut() {
        group.last_index = Some(1_000_000);
    }
    let steps = model.plan();
    assert_eq!(steps, [], "leadership must not go to a node that cannot serve immediately");
}

/// Creates three nodes and a fourth that has just joined and has no replicas yet. No leadership
/// transfer is needed before replicas move.
fn with_a_new_node() -> Model {
    let mut model = settled(3);
    model.join(member(4));
    model.step();
    model.step();
    assert_eq!(model.state.phase_of(member(4)), Some(Phase::Joined));
    let places = place(&model.state.placed_nodes(), SHARDS, 3);
    for (group, place) in model.view.groups.values_mut().zip(&places) {
        let stays = group.voters.iter().find(|voter| place.voters.contains(&voter.node));
        group.leader = *stays.expect("one node is new");
    }
    model
}

/// Returns the shards in which the current plan makes node 4 a voter.
fn shards_for_node_4(model: &Model) -> BTreeSet<ShardId> {
    let steps = model.plan().into_iter();
    let given = steps.filter_map(|step| match step {
        Step::Members { shard, voters, .. } => voters.contains(&member(4)).then_some(shard),
        _ => None,
    });
    given.collect()
}

/// Only copies that are transferring data count as in progress, not those that a full node rejects.
#[test]
fn rejected_copies_do_not_block_other_moves() {
    let mut model = with_a_new_node();
    let first = shards_for_node_4(&model);
    for shard in &first {
        let group = model.view.groups.get_mut(shard).unwrap();
        (group.learners, group.copied) = (members(&[4]), vec![(member(4), 0)]);
        model.view.failed.insert(*shard, 1);
    }
    let next = shards_for_node_4(&model);
    assert!(next.len() == 2 && next.is_disjoint(&first), "{next:?}");
}

#[test]
fn concurrent_moves_are_limited() {
    let mut model = with_a_new_node();
    assert!((1..=2).contains(&shards_for_node_4(&model).len()));
    model.view.busy = [ShardId(0), ShardId(1)].into();
    assert!(shards_for_node_4(&model).is_empty(), "two moves are already in progress");
}

/// Shards whose move failed are considered last.
#[test]
fn unmovable_shards_do_not_block_other_moves() {
    let mut model = with_a_new_node();
    let first = shards_for_node_4(&model);
    model.view.failed = first.iter().map(|shard| (*shard, 1)).collect();
    let next = shards_for_node_4(&model);
    assert!(first.len() == 2 && next.len() == 2 && first.is_disjoint(&next), "{first:?} {next:?}");
    // Once all have failed, those with the oldest failure go first.
    model.view.failed = (0..SHARDS).map(|shard| (ShardId(shard), 2)).collect();
    model.view.failed.extend(next.iter().map(|shard| (*shard, 1)));
    assert_eq!(shards_for_node_4(&model), next);
}

/// A step that waits for a copy times out while the copy continues. No further copy may start then.
#[test]
fn concurrent_copies_are_limited() {
    let mut model = with_a_new_node();
    model.view.moves = usize::from(SHARDS);
    let copied: BTreeSet<ShardId> = shards_for_node_4(&model).into_iter().rev().take(2).collect();
    model.view.moves = 2;
    for shard in &copied {
        let group = model.view.groups.get_mut(shard).unwrap();
        (group.learners, group.copied) = (members(&[4]), vec![(member(4), 1)]);
        model.view.failed.insert(*shard, 1);
    }
    assert_eq!(shards_for_node_4(&model), copied);
}

/// Incomplete replicas are kept during a pause or maintenance, and become voters when moves resume.
#[test]
fn pause_keeps_partial_copies() {
    let mut model = with_a_new_node();
    let places = place(&model.state.placed_nodes(), SHARDS, 3);
    let belongs = |shard: &u16| places[usize::from(*shard)].voters.contains(&NodeId(4));
    let shard = ShardId((1..SHARDS).find(belongs).expect("node 4 should be assigned a shard"));
    model.view.groups.get_mut(&shard).unwrap().learners = members(&[4]);
    let before = model.view.groups.clone();
    model.record(&ClusterEvent::Paused { reason: String::new() });
    model.settle();
    let after = &model.view.groups;
    assert!(before.iter().all(|(shard, group)| after[shard].voters == group.voters));
    assert_eq!(after[&shard].learners, members(&[4]));
    model.record(&ClusterEvent::Unpaused { reason: String::new() });
    model.settle();
    model.check_placed();
}

#[test]
fn removal_that_would_break_quorum_is_rejected() {
    let mut model = settled(3);
    let try_remove = |model: &Model, node: u32, force: bool| {
        check_removal(&model.state, &model.view, member(node), force)
    };
    assert_eq!(try_remove(&model, 3, false), Err(RejectReason::StillUp { node: NodeId(3) }));
    assert_eq!(try_remove(&model, 3, true), Ok(()));
    model.set_up(member(3), false);
    assert_eq!(try_remove(&model, 3, false), Ok(()));
    model.set_up(member(2), false);
    for force in [false, true] {
        let rejection = try_remove(&model, 3, force).expect_err("only one of three nodes is up");
        assert!(
            matches!(&rejection, RejectReason::WouldBreakQuorum { shards, .. } if shards.len() == 8)
        );
    }
    // A shard that no node reports leading.
    let mut model = settled(4);
    model.set_up(member(4), false);
    model.view.groups.remove(&ShardId(5));
    let rejection = try_remove(&model, 4, false).expect_err("shard 5 has no leader");
    assert_eq!(
        rejection,
        RejectReason::WouldBreakQuorum { node: NodeId(4), shards: vec![ShardId(5)] }
    );
    let model = settled(1);
    assert_eq!(try_remove(&model, 1, true), Err(RejectReason::LastNode { node: NodeId(1) }));
}

/// The planner orders a change again if its group is left in the joint configuration, although the
/// voter set already matches the desired one.
#[test]
fn interrupted_membership_change_is_reissued() {
    let mut model = settled(3);
    let shard = ShardId(5);
    model.view.groups.get_mut(&shard).unwrap().changing = true;
    let steps = model.plan();
    let group = &model.view.groups[&shard];
    let (leader, voters, learners) = (group.leader, group.voters.clone(), group.learners.clone());
    assert_eq!(steps, [Step::Members { shard, leader, voters, learners }]);
}

/// A leaving node may still lead an unreported group, and it needs shard 0 to send reports and
/// receive orders.
#[test]
fn leaving_node_stays_in_shard_0_until_all_groups_report_without_it() {
    let mut model = settled(3);
    let (leaving, reason) = (member(3), String::new());
    model.record(&ClusterEvent::Leaving { member: leaving, reason });
    model.view.groups.retain(|shard, _| *shard == ShardId(0));
    model.settle();
    let system = &model.view.groups[&ShardId(0)];
    assert!(!system.voters.contains(&leaving) && system.learners.contains(&leaving));
    assert_eq!(model.state.phase_of(leaving), Some(Phase::Leaving));
}

#[test]
fn leadership_drain_keeps_replicas() {
    let mut model = settled(4);
    let before: Vec<_> = model.view.groups.values().map(|group| group.voters.clone()).collect();
    model.drain(member(2), DrainMode::Leaderships).expect("three others are up");
    let status = drain_status(&model.state, &model.view, member(2)).expect("the node is draining");
    assert!(
        !status.done && !status.safe_to_stop && status.why.starts_with("the node still leads"),
        "{status:?}"
    );
    model.settle();
    let status = drain_status(&model.state, &model.view, member(2)).expect("the node is draining");
    assert!(status.done && status.safe_to_stop, "{status:?}");
    let after: Vec<_> = model.view.groups.values().map(|group| group.voters.clone()).collect();
    assert_eq!(before, after);
    // A lagging voter does not count toward the remaining quorum.
    for group in model.view.groups.values_mut() {
        group.replicated.iter_mut().filter(|(m, _)| *m == member(3)).for_each(|(_, at)| *at = None);
    }
    let status = drain_status(&model.state, &model.view, member(2)).expect("the node is draining");
    assert!(!status.safe_to_stop && status.why.contains("no quorum that is up"), "{status:?}");
}

#[test]
fn dry_run_matches_actual_moves() {
    let mut model = settled(4);
    let nothing = forecast(&model.state, &model.view, WhatIf::Nothing)
        .expect("a dry run without changes should succeed");
    assert_eq!(nothing.moves, []);
    let (node, mode) = (NodeId(3), DrainMode::Decommission);
    let dry = forecast(&model.state, &model.view, WhatIf::Drain { node, mode }).expect("known");
    let before = model.view.groups.clone();
    model.drain(member(3), mode).expect("three others are up");
    model.settle();
    let moved =
        |shard: &ShardId, group: &GroupReport| model.view.groups[shard].voters != group.voters;
    let moved: Vec<u16> = before.iter().filter(|(s, g)| moved(s, g)).map(|(s, _)| s.0).collect();
    let planned: BTreeSet<u16> = dry.moves.iter().map(|one| one.shard).collect();
    assert!(moved.iter().all(|shard| planned.contains(shard)), "{moved:?} {dry}");
    assert!(!moved.is_empty());
    let unknown = forecast(&model.state, &model.view, WhatIf::Remove { node: NodeId(99) });
    assert_eq!(unknown, Err(RejectReason::UnknownNode { node: NodeId(99) }));
}

/// A member that has not fully joined is marked absent like any other.
#[test]
fn replacement_that_never_starts_loses_its_share() {
    let mut model = settled(4);
    model.set_up(member(4), false);
    perform(&mut model, &Action::Replace(4));
    let new = Member::new(4, 2);
    assert_eq!(model.state.phase_of(new), Some(Phase::Joining));
    model.set_up(new, false);
    model.view.down.insert(new, 1_000);
    model.settle();
    for group in model.view.groups.values() {
        assert_eq!(group.voters, members(&[1, 2, 3]));
    }
}

/// Returns whether the next plan marks a member as absent.
fn marks_absent(model: &Model) -> bool {
    model.plan().iter().any(|step| matches!(step, Step::Record(ClusterEvent::Absent { .. })))
}

/// A node that only the new leader of shard 0 cannot reach must keep its replicas.
#[test]
fn node_is_not_marked_absent_before_all_have_reported() {
    let mut model = settled(4);
    model.set_up(member(4), false);
    model.view.down.insert(member(4), 1_000);
    let about = model.view.about.remove(&member(3)).expect("node 3 is up");
    assert!(!marks_absent(&model));
    model.view.about.insert(member(3), about);
    assert!(marks_absent(&model));
}

/// A step that gives a leaving member a replica finishes before the member is recorded as removed.
#[test]
fn member_receiving_replica_is_not_removed() {
    let mut model = settled(3);
    model.join(member(4));
    model.record(&ClusterEvent::Leaving { member: member(4), reason: String::new() });
    let removed = |model: &Model| {
        model.plan().iter().any(|step| matches!(step, Step::Record(ClusterEvent::Removed { .. })))
    };
    model.view.receiving = members(&[4]);
    assert!(!removed(&model));
    model.view.receiving.clear();
    assert!(removed(&model));
}

/// An event must not be recorded while any member runs a release that does not know it, because
/// that member could no longer read the cluster state.
#[test]
fn events_unknown_to_a_member_are_not_recorded() {
    let mut model = settled(4);
    model.set_up(member(4), false);
    model.view.down.insert(member(4), 1_000);
    assert!(marks_absent(&model));
    // Node 3 was started with an older release.
    model.view.about.get_mut(&member(3)).expect("node 3 is up").level = 1;
    assert!(!marks_absent(&model));
    let steps = model.plan();
    assert!(steps.iter().all(|step| !matches!(step, Step::Record(_))), "{steps:?}");
}

/// A leaving leader waits for other nodes to become voters instead of transferring to a drained
/// node, unless all remaining nodes are drained.
#[test]
fn leadership_does_not_bounce_between_leaving_and_drained_nodes() {
    use Action::{Down, Drain, Join, Replace, Steps};
    let mut model = after(&[
        Join(7),
        Replace(1),
        Join(1),
        Replace(1),
        Join(6),
        Steps(4),
        Drain(7, false),
        Join(4),
        Join(2),
        Down(6),
        Replace(6),
        Join(1),
    ]);
    present(&model).into_iter().for_each(|member| model.set_up(member, true));
    model.settle();
}

#[test]
fn impaired_leader_gives_up_all_shards_in_one_round() {
    let transfers = |model: &Model| {
        model.plan().iter().filter(|step| matches!(step, Step::Transfer { .. })).count()
    };
    let (mut model, node) = (settled(3), member(2));
    let led = model.view.groups.values().filter(|group| group.leader == node).count();
    assert!(led > 1);
    model.view.sick.insert(node, "its log is slow".into());
    assert_eq!(transfers(&model), led);
    model.view.sick.clear();
    model.drain(node, DrainMode::Leaderships).expect("the others have a quorum");
    assert_eq!(transfers(&model), 1, "a healthy node's shards take turns");
    for (log_delay_ms, disk_full) in [(100, false), (0, true)] {
        let about = model.view.about.get_mut(&node).expect("it has reported");
        (about.log_delay_ms, about.disk_full) = (log_delay_ms, disk_full);
        assert_eq!(transfers(&model), led);
    }
    model.view.groups.values_mut().for_each(|group| group.executing = true);
    assert_eq!(transfers(&model), 0, "transfers in progress are not ordered again");
}
