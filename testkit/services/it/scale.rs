//! Large simulated clusters: forming, splitting, rebalancing, a zone failure and a rolling restart.

use crate::{
    common::*,
    growing::{Count, Counter, count, sim},
};

const ZONES: u32 = 3;
const TIMEOUT: Duration = secs(300);

pub(crate) async fn balanced(world: &World) {
    let is_balanced = async || {
        world.advance(millis(500)).await;
        let Some(cluster) = world.cluster(1) else { return false };
        cluster.plan().await.is_ok_and(|plan| plan.moves.is_empty() && plan.unknown.is_empty())
    };
    world.until("the cluster is balanced", TIMEOUT, is_balanced).await;
}

pub(crate) async fn ready(world: &World, node: u32) {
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

/// Returns a cluster that starts with the default number of shards, and splits them by itself.
fn growing(nodes: u32) -> Sim {
    let sim = sim(nodes).shards(3).zones(ZONES).ends_within(secs(3_600));
    // The test begins once the cluster is at rest, so the splits must not start before that.
    sim.config("cluster.auto_split", true).config("timing.settle_ms", 400 * nodes)
}

async fn grown(world: &World, shards: u16) {
    let cluster = world.cluster(1).unwrap();
    world.until("the shards are split", TIMEOUT, async || cluster.state().shards >= shards).await;
    balanced(world).await;
    assert_eq!((cluster.state().shards, cluster.split_advice()), (shards, Vec::new()));
}

/// Returns the mean and the most frames per second of a node that is not the cluster leader, and
/// those of the cluster leader, while each node sends 50 commands per second.
fn frames_under_load(nodes: u32, shards: u16) -> [u64; 3] {
    const SECONDS: u64 = 4;
    let result = Mutex::new([0; 3]);
    passes(growing(nodes), 1, async |world: World| {
        duractor_journal::buggify::end();
        grown(&world, shards).await;
        assert_eq!(crate::mirror::replicas(&world).len(), 5);
        let send = async |node: u32| {
            let (mut rng, node) = (world.rng(), world.node(node).unwrap());
            let mut ticks = tokio::time::interval(millis(20));
            for _ in 0..50 * SECONDS {
                ticks.tick().await;
                let key = rng.next_u64().to_string();
                node.entity::<Counter>(&key).unwrap().ask(Count).await.unwrap();
            }
        };
        let before: Vec<_> = (1..=nodes).map(|node| world.frames_of(node)).collect();
        futures_util::future::join_all((1..=nodes).map(send)).await;
        let rate = |(node, before)| (world.frames_of(node) - before) / SECONDS;
        let mut rates: Vec<u64> = (1..).zip(before).map(rate).collect();
        let leader = world.cluster(1).unwrap().groups().group(ShardId(0)).leader.unwrap();
        let leader = rates.remove(leader.node.0 as usize - 1);
        let mean = rates.iter().sum::<u64>() / rates.len() as u64;
        *result.lock().unwrap() = [mean, rates.into_iter().max().unwrap(), leader];
    });
    let rates = result.into_inner().unwrap();
    println!("{nodes} nodes, frames per second: {rates:?}");
    rates
}

fn run(nodes: u32, shards: u16) {
    passes(growing(nodes), 1, async |world: World| {
        count(&world, 40, 1).await;
        grown(&world, shards).await;
        let cluster = world.cluster(1).unwrap();
        check_idle_traffic(&world, nodes).await;

        cluster.set_replication(4, "a test").await.unwrap();
        balanced(&world).await;
        cluster.set_replication(3, "a test").await.unwrap();
        balanced(&world).await;
        count(&world, 40, 2).await;

        let zone = || (1..=nodes).filter(|node| node % ZONES == 0);
        zone().for_each(|node| world.crash(node));
        count(&world, 40, 3).await;
        zone().for_each(|node| world.restart(node));
        for node in zone() {
            ready(&world, node).await;
        }

        for node in 1..=nodes {
            world.shut_down(node).await;
            world.restart(node);
            ready(&world, node).await;
        }
        count(&world, 40, 4).await;
    });
}

#[test]
fn three_idle_nodes() {
    passes(growing(3).shards(1), 1, async |world: World| {
        grown(&world, 3).await;
        check_idle_traffic(&world, 3).await;
    });
}

#[test]
#[ignore = "takes a long time"]
fn sixty_four_nodes() {
    run(64, 96);
}

#[test]
#[ignore = "takes a long time"]
fn a_nodes_messages_hardly_grow_with_the_cluster() {
    let [small, large] = [(8, 12), (64, 96)].map(|it| frames_under_load(it.0, it.1));
    assert!(large[0] * 4 <= small[0] * 5 && large[1] * 2 <= small[1] * 3);
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn sixteen_nodes() {
        run(16, 24);
    }
}
