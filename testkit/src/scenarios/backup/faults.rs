//! The faults that are injected while the original nodes are under load.

use super::{store::Bucket, world::World};
use crate::scenarios::{
    deployment::{Deployment, NodeFault},
    prelude::*,
};

/// Gives the run a slow store, and some runs a failing one and a slow link.
pub(super) fn impair(world: &World, bucket: &Bucket, rng: &mut Rng) {
    bucket.behave([5, 30, 100][rng.index(3)], [0.0, 0.03, 0.15][rng.index(3)]);
    if !world.is_standalone() && rng.chance(0.5) {
        // The leader's requests then reach the shards' owners at different moments.
        let leader = world.leader().map_or(NodeId(1), |process| process.node);
        let delay = Duration::from_millis(20 + rng.below(40));
        world.machines().net.slow(leader, world.other_than(leader, rng), delay, 0);
        world.fault("slow_link");
    }
}

/// Injects one random fault.
pub(super) fn inject(world: &Arc<World>, bucket: &Bucket, rng: &mut Rng) {
    // The leader runs the archiver, so it gets more of the faults.
    let leader = world.leader().filter(|_| rng.chance(0.4));
    let node = leader.map_or_else(|| world.any_node(rng), |process| process.node);
    let (other, away_ms) = (world.other_than(node, rng), downtime_ms(rng));
    let skew_ms = world.run.plan.skew_ms;
    let fault = match rng.below(if world.is_standalone() { 6 } else { 13 }) {
        0 | 1 => NodeFault::Crash,
        2 => NodeFault::Restart,
        3 => {
            bucket.fail_for(Duration::from_millis(rng.below(2_000)));
            return world.record_fault("store_outage", node);
        }
        4 => NodeFault::SlowDisk,
        5 if skew_ms > 0 => {
            let ms = rng.below(2 * skew_ms + 1) as i64 - skew_ms as i64;
            world.place(node).sim().set_skew_ms(ms);
            return world.record_fault("skew", node);
        }
        6 | 7 => NodeFault::Partition(rng.chance(0.6).then_some(other)),
        8 => NodeFault::Freeze,
        9..=11 => NodeFault::HandOver,
        12 if world.is_whole() && rng.chance(0.5) => NodeFault::LostDisk,
        _ => return,
    };
    world.inject(fault, node, away_ms, rng);
}
