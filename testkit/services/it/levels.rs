//! Clusters in which a member reports the level of an earlier release.

use duractor::cluster::event::{ClusterEvent, state_entity};
use duractor_journal::{AppendBatch, NewEvent};

use crate::common::*;

/// Stops node 3, records that it has a level, and returns the leader.
pub(crate) async fn with_member_at(world: &World, level: u16) -> Arc<Node> {
    world.shut_down(3).await;
    // Let the node's last report expire, because it would count instead.
    world.advance(secs(5)).await;
    let mut nodes = [1, 2].into_iter().filter_map(|node| world.node(node));
    let leader = nodes.find(|node| node.leader().is_leader()).unwrap();
    let state = leader.cluster().unwrap().state();
    let member = *state.members.keys().find(|member| member.node == NodeId(3)).unwrap();
    let (roles, zone, rack, version, reason) = Default::default();
    let weight = 100;
    let event =
        ClusterEvent::Described { member, roles, zone, rack, version, weight, level, reason };
    let batch = AppendBatch {
        entity: state_entity(leader.journal().shards()).unwrap(),
        epoch: leader.site_runtime().confirm(ShardId(0)).await.unwrap(),
        expected_seq: Seq(state.revision),
        timestamp: world.now(),
        request: None,
        events: vec![NewEvent::new(event.schema().name, 1, event.encode().unwrap())],
    };
    leader.journal().append(batch).await.unwrap();
    world.advance(secs(2)).await;
    leader
}
