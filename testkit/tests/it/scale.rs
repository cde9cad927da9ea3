//! Large simulated clusters: forming, rebalancing, the failure of a zone and a rolling restart.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

use std::time::Duration;

use duractor_testkit::sim::World;

use crate::growing::{Count, Counter, sim};

const ZONES: u32 = 3;
const TIMEOUT: Duration = Duration::from_secs(300);

async fn count(world: &World, expected: u64) {
    for key in 0..40 {
        assert_eq!(world.ask::<Counter, _>(key.to_string(), Count).await.unwrap(), expected);
    }
}

async fn balanced(world: &World) {
    let is_balanced = async || {
        world.advance(Duration::from_millis(500)).await;
        let Some(cluster) = world.cluster(1) else { return false };
        cluster.plan().await.is_ok_and(|plan| plan.moves.is_empty() && plan.unknown.is_empty())
    };
    world.until("the cluster is balanced", TIMEOUT, is_balanced).await;
}

async fn ready(world: &World, node: u32) {
    let is_ready = async || world.cluster(node).is_some_and(|it| it.readiness().is_ok());
    world.until("the node is ready", TIMEOUT, is_ready).await;
}

fn run(nodes: u32, shards: u16) {
    let sim = sim(nodes).shards(shards).zones(ZONES).ends_within(Duration::from_secs(3_600));
    let outcome = sim.run(1, async |world: World| {
        balanced(&world).await;
        count(&world, 1).await;

        world.advance(Duration::from_secs(4)).await;
        let before = world.frames_sent();
        world.advance(Duration::from_secs(2)).await;
        let rate = (world.frames_sent() - before) / 2 / u64::from(nodes);
        println!("{nodes} idle nodes with {shards} shards each send {rate} frames per second");

        let cluster = world.cluster(1).unwrap();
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
    outcome.passed();
}

#[test]
#[ignore = "takes a long time"]
fn sixteen_nodes() {
    run(16, 32);
}

#[test]
#[ignore = "takes a long time, and fails because nodes without a replica search for the owner"]
fn sixty_four_nodes() {
    run(64, 128);
}
