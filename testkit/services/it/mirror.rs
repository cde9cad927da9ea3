//! Clusters that have more members than shard 0 has replicas.

use duractor::cluster::DrainMode;

use crate::{
    common::*,
    growing::{TIMEOUT, count, sim},
    scale::{balanced, ready},
};

/// Returns the running nodes that have a replica of shard 0.
pub(crate) fn replicas(world: &World) -> Vec<u32> {
    let has =
        |node: &u32| world.cluster(*node).is_some_and(|it| it.journal().has_replica(ShardId(0)));
    (1..=world.nodes()).filter(has).collect()
}

fn mirrors(world: &World) -> Vec<u32> {
    (1..=world.nodes())
        .filter(|node| world.disk(*node).open(Path::new("/data/mirror")).is_ok())
        .collect()
}

/// Waits until every node has either a replica or a mirror, and returns those with a mirror.
async fn bounded(world: &World, bound: usize) -> Vec<u32> {
    balanced(world).await;
    let is_bounded = async || {
        let (replicas, mirrors) = (replicas(world), mirrors(world));
        replicas.len() == bound
            && (1..=world.nodes()).all(|it| replicas.contains(&it) != mirrors.contains(&it))
    };
    world.until("shard 0 is bounded", TIMEOUT, is_bounded).await;
    mirrors(world)
}

fn leader(world: &World, node: u32) -> Option<u32> {
    Some(world.node(node)?.leader().current()?.member.node.0)
}

#[test]
fn member_without_shard_0_follows_the_cluster_and_restarts_alone() {
    passes(sim(7), 1, async |world: World| {
        let mirror = bounded(&world, 5).await[0];
        let old = leader(&world, mirror).unwrap();
        assert_eq!(leader(&world, old), Some(old));
        world.crash(old);
        let follows =
            async || leader(&world, mirror).is_some_and(|it| leader(&world, it) == Some(it));
        world.until("the mirror knows the new leader", TIMEOUT, follows).await;
        world.restart(old);
        ready(&world, old).await;

        let cluster = world.cluster(mirror).unwrap();
        cluster.split(ShardId(0), "a test").await.unwrap();
        let history = cluster.history(1, u64::MAX).await.unwrap();
        let original = world.cluster(old).unwrap();
        let agrees = async || original.history(1, history.len() as u64).await.unwrap() == history;
        world.until("the histories agree", TIMEOUT, agrees).await;
        assert_eq!(cluster.history(3, 2).await.unwrap(), history[2..4]);
        let schemas = world.node(mirror).unwrap().stored_schemas().await.unwrap();
        assert_eq!(schemas.kinds(), ["counter"]);

        // The replicas of shard 0 stay down, so the state can only come from the node's own disk.
        drop((cluster, original));
        let mirror = bounded(&world, 5).await[0];
        let revision = world.cluster(mirror).unwrap().state().revision;
        world.advance(secs(1)).await;
        (1..=7).for_each(|node| world.crash(node));
        world.restart(mirror);
        let has_state =
            async || world.cluster(mirror).is_some_and(|it| it.state().revision >= revision);
        world.until("the mirror is read", TIMEOUT, has_state).await;
        (1..=7).for_each(|node| world.restart(node));
        count(&world, 20, 1).await;
    });
}

#[test]
fn replica_of_shard_0_moves_to_a_mirror_and_back() {
    passes(sim(4).config("cluster.state_replicas", 3), 1, async |world: World| {
        let mirror = bounded(&world, 3).await[0];
        let leaving = *replicas(&world).last().unwrap();
        for round in 1..=6 {
            count(&world, 10, round).await;
        }
        let cluster = world.cluster(mirror).unwrap();
        cluster.drain(NodeId(leaving), DrainMode::Decommission, "a test").await.unwrap();
        assert_eq!(bounded(&world, 3).await, [leaving]);
        let entities = || world.cluster(leaving).unwrap().journal().entities(ShardId(0), None, 1);
        world
            .until("the old replica is dropped", TIMEOUT, async || {
                entities().await.unwrap().is_empty()
            })
            .await;

        cluster.resume(NodeId(leaving), "a test").await.unwrap();
        assert_eq!(bounded(&world, 3).await, [mirror]);
        count(&world, 10, 7).await;
    });
}
