//! The faults that are injected while the original nodes are under load.

use std::{sync::Arc, time::Duration};

use duractor_journal::NodeId;

use super::{store::Bucket, world::World};
use crate::{
    scenarios::deployment::Deployment,
    simulator::{faults::downtime_ms, machines::Site, network::Stop, rng::Rng},
};

/// Gives the run a slow store, and some runs a failing one and a slow link.
pub(super) fn impair(world: &World, bucket: &Bucket, rng: &mut Rng) {
    bucket.behave([5, 30, 100][rng.index(3)], [0.0, 0.03, 0.15][rng.index(3)]);
    if !world.is_standalone() && rng.chance(0.5) {
        // The leader's requests then reach the shards' owners at different moments.
        let leader = world.leader().map_or(NodeId(1), |process| process.node);
        let delay = Duration::from_millis(20 + rng.below(40));
        world.machines().net.slow(leader, world.other_than(leader, rng), delay, 0);
        world.run.fault("slow_link");
    }
}

/// Injects one random fault.
pub(super) fn inject(world: &Arc<World>, bucket: &Bucket, rng: &mut Rng) {
    // The leader runs the archiver, so it gets more of the faults.
    let leader = world.leader().filter(|_| rng.chance(0.4));
    let node = leader.map_or_else(|| world.any_node(rng), |process| process.node);
    let (other, away_ms) = (world.other_than(node, rng), downtime_ms(rng));
    let skew_ms = world.run.plan.skew_ms;
    let kind = match rng.below(if world.is_standalone() { 6 } else { 13 }) {
        0 | 1 => {
            world.stop(node, if rng.chance(0.3) { Stop::Killed } else { Stop::Crashed });
            world.restart_after(node, away_ms);
            "crash"
        }
        2 => {
            world.restart(node, away_ms);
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
            world.partition(node, rng.chance(0.6).then_some(other), rng.below(1_500));
            "partition"
        }
        8 => {
            world.freeze(node, away_ms);
            "freeze"
        }
        9..=11 => {
            world.hand_over(world.any_shard(rng), node);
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
