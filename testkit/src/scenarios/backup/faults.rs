//! The faults that are injected while the original nodes are under load.

use std::{sync::Arc, time::Duration};

use duractor_journal::{NodeId, ShardId};

use super::{store::Bucket, world::World};
use crate::simulator::{faults::downtime_ms, machines::Site, network::Stop, rng::Rng};

/// Gives the run a slow store, and some runs a failing one and a slow link.
pub(super) fn impair(world: &World, bucket: &Bucket, rng: &mut Rng) {
    bucket.behave([5, 30, 100][rng.index(3)], [0.0, 0.03, 0.15][rng.index(3)]);
    if !world.is_standalone() && rng.chance(0.5) {
        // The leader's requests then reach the shards' owners at different moments.
        let leader = world.leader().map_or(NodeId(1), |process| process.node);
        let delay = Duration::from_millis(20 + rng.below(40));
        world.machines().net.slow(leader, other_than(world, leader, rng), delay, 0);
        world.run.fault("slow_link");
    }
}

fn other_than(world: &World, node: NodeId, rng: &mut Rng) -> NodeId {
    let ids = world.ids();
    ids[(node.0 as usize + rng.index(ids.len() - 1)) % ids.len()]
}

/// Injects one random fault.
pub(super) fn inject(world: &Arc<World>, bucket: &Bucket, rng: &mut Rng) {
    // The leader runs the archiver, so it gets more of the faults.
    let leader = world.leader().filter(|_| rng.chance(0.4));
    let node = leader.map_or_else(|| world.any_node(rng), |process| process.node);
    let (other, away_ms) = (other_than(world, node, rng), downtime_ms(rng));
    let skew_ms = world.run.plan.skew_ms;
    let kind = match rng.below(if world.is_standalone() { 6 } else { 13 }) {
        0 | 1 => {
            world.stop(node, if rng.chance(0.3) { Stop::Killed } else { Stop::Crashed });
            world.restart_after(node, away_ms);
            "crash"
        }
        2 => {
            let world = world.clone();
            tokio::spawn(async move {
                world.shut_down(node).await;
                world.restart_after(node, away_ms);
            });
            "restart"
        }
        3 => {
            bucket.fail_for(Duration::from_millis(rng.below(2_000)));
            "store_outage"
        }
        4 => {
            world.place(node).sim().stall(Duration::from_millis(rng.below(300)));
            "disk_slow"
        }
        5 if skew_ms > 0 => {
            let ms = rng.below(2 * skew_ms + 1) as i64 - skew_ms as i64;
            world.place(node).sim().set_skew_ms(ms);
            "skew"
        }
        6 | 7 => {
            partition(world, node, rng.chance(0.6).then_some(other), rng.below(1_500));
            "partition"
        }
        8 => {
            world.freeze(node, away_ms);
            "freeze"
        }
        9..=11 => {
            hand_over(world, ShardId(rng.below(world.run.plan.shards.into()) as u16), node);
            "hand_over"
        }
        12 if world.is_whole() && rng.chance(0.5) => {
            world.stop(node, Stop::Crashed);
            world.replace_disk(node);
            world.restart_after(node, away_ms);
            "disk_replaced"
        }
        _ => return,
    };
    world.log_step(40, || format!("{kind}, with node {node}"));
    world.run.fault(kind);
}

/// Separates a node from another one for a while, or from all others.
fn partition(world: &Arc<World>, node: NodeId, only: Option<NodeId>, ms: u64) {
    let others = only.map_or_else(|| world.ids(), |other| vec![other]);
    let others = others.into_iter().filter(|other| *other != node);
    let links: Vec<_> = others.flat_map(|other| [(node, other), (other, node)]).collect();
    let net = world.machines().net.clone();
    links.iter().for_each(|(from, to)| net.cut(*from, *to));
    tokio::spawn(async move {
        tokio::time::sleep(Duration::from_millis(ms)).await;
        links.iter().for_each(|(from, to)| net.restore_link(*from, *to));
    });
}

/// Asks all nodes to hand a shard over. Only its owner can.
fn hand_over(world: &Arc<World>, shard: ShardId, to: NodeId) {
    for process in world.processes().into_iter().filter(|process| process.node != to) {
        let Some(cluster) = process.up().cluster else { continue };
        let world = world.clone();
        tokio::spawn(async move {
            let moved = world.call(&process, Duration::from_secs(5), cluster.hand_over(shard, to));
            if let Some(Ok(())) = moved.await {
                world.run.count("shards_handed_over");
            }
        });
    }
}
