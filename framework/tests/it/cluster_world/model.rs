//! Cluster states and group reports for the tests that run a planner without nodes.

use duractor::cluster::view::GroupReport;

use crate::common::*;

pub fn member(node: u32) -> Member {
    Member::new(node, 1)
}

pub fn record(state: &mut ClusterState, event: &ClusterEvent) {
    state.apply(event, Seq(state.revision + 1), Timestamp(0));
}

/// Returns the state of a cluster that node 1 has just formed.
pub fn formed(shards: u16) -> ClusterState {
    let mut state = ClusterState::default();
    let formed = ClusterEvent::Formed {
        cluster_id: 1,
        name: "c".into(),
        shards,
        replication: 3,
        member: member(1),
        address: String::new(),
        reason: String::new(),
    };
    record(&mut state, &formed);
    state
}

/// Returns the report of a group whose leader is its only voter.
pub fn report(shard: ShardId, leader: Member, last_index: u64) -> GroupReport {
    GroupReport {
        shard,
        leader,
        term: Term(1),
        voters: [leader].into(),
        learners: BTreeSet::new(),
        changing: false,
        executing: false,
        last_index: Some(last_index),
        replicated: Vec::new(),
        copied: Vec::new(),
    }
}
