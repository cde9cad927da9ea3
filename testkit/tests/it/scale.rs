//! Large simulated clusters: forming, splitting, rebalancing, a zone failure and a rolling restart.

use crate::{
    common::*,
    growing::{Count, Counter, sim},
};

const ZONES: u32 = 3;
const TIMEOUT: Duration = secs(300);

async fn count(world: &World, expected: u64) {
    for key in 0..40 {
        assert_eq!(world.ask::<Counter, _>(key.to_string(), Count).await.unwrap(), expected);
    }
}

async fn balanced(world: &World) {
    let is_balanced = async || {
        world.advance(millis(500)).await;
        let Some(cluster) = world.cluster(1) else { return false };
        cluster.plan().await.is_ok_and(|plan| plan.moves.is_empty() && plan.unknown.is_empty())
    };
    world.until("the cluster is balanced", TIMEOUT, is_balanced).await;
}

async fn ready(world: &World, node: u32) {
    let is_ready = async || world.cluster(node).is_some_and(|it| it.readiness().is_ok());
    world.until("the node is ready", TIMEOUT, is_ready).await;
}

/// Checks that a typical idle node's traffic does not grow with the cluster, and that the cluster
/// leader's is at most proportional to its size.
async fn check_idle_traffic(world: &World, nodes: u32) {
    world.advance(secs(4)).await;
    let before: Vec<_> = (1..=nodes).map(|node| world.traffic(node)).collect();
    world.advance(secs(3)).await;
    let rate = |(node, before)| (world.traffic(node) - before) / 3;
    let mut rates: Vec<u64> = (1..).zip(before).map(rate).collect();
    rates.sort_unstable();
    let (median, most) = (rates[rates.len() / 2], rates[rates.len() - 1]);
    println!("{nodes} idle nodes: {median} bytes/s at the median node, {most} at the busiest");
    assert!(median < 12_000, "{rates:?}");
    assert!(most < 8_000 * u64::from(nodes), "{rates:?}");
}

/// Starts with the default number of shards, and follows the advice, which must lead to `shards`.
fn run(nodes: u32, shards: u16) {
    let sim = sim(nodes).shards(12).zones(ZONES).ends_within(secs(3_600));
    passes(sim, 1, async |world: World| {
        balanced(&world).await;
        count(&world, 1).await;

        let cluster = world.cluster(1).unwrap();
        while let Some(advice) = cluster.split_advice().first() {
            cluster.split(advice.shard, "a test").await.unwrap();
        }
        assert_eq!(cluster.state().shards, shards);
        balanced(&world).await;

        check_idle_traffic(&world, nodes).await;

        cluster.set_replication(4, "a test").await.unwrap();
        balanced(&world).await;
        cluster.set_replication(3, "a test").await.unwrap();
        balanced(&world).await;
        count(&world, 2).await;

        let zone = || (1..=nodes).filter(|node| node % ZONES == 0);
        zone().for_each(|node| world.crash(node));
        count(&world, 3).await;
        zone().for_each(|node| world.restart(node));
        for node in zone() {
            ready(&world, node).await;
        }

        for node in 1..=nodes {
            world.shut_down(node).await;
            world.restart(node);
            ready(&world, node).await;
        }
        count(&world, 4).await;
    });
}

#[test]
fn three_idle_nodes() {
    passes(sim(3).shards(12), 1, async |world: World| {
        balanced(&world).await;
        check_idle_traffic(&world, 3).await;
    });
}

#[test]
#[ignore = "takes a long time"]
fn sixty_four_nodes() {
    run(64, 98);
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn sixteen_nodes() {
        run(16, 26);
    }
}
