//! The faults that are injected under load.

use std::{sync::Arc, time::Duration};

use super::world::World;
use crate::{
    scenarios::deployment::Deployment,
    simulator::{faults::downtime_ms, machines::Site, network::Stop, rng::Rng},
};

/// Gives the run a slow database, and most runs a failing one.
pub(super) fn impair(world: &World, rng: &mut Rng) {
    // A slower second version lags behind the first one when it takes over.
    let latency_ms = [[2, 10, 40][rng.index(3)], [5, 60, 150][rng.index(3)]];
    world.database.behave(latency_ms, [0.0, 0.02, 0.04, 0.06][rng.index(4)]);
}

/// Injects one random fault.
pub(super) fn inject(world: &Arc<World>, rng: &mut Rng) {
    let (node, away_ms) = (world.any_node(rng), downtime_ms(rng));
    let kind = match rng.below(if world.is_standalone() { 5 } else { 13 }) {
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
            world.database.fail_for(Duration::from_millis(rng.below(1_000)));
            "database_outage"
        }
        4 => {
            world.place(node).sim().stall(Duration::from_millis(rng.below(300)));
            "disk_slow"
        }
        5 | 6 => {
            let other = world.other_than(node, rng);
            world.partition(node, rng.chance(0.4).then_some(other), rng.below(1_500));
            "partition"
        }
        7 => {
            world.freeze(node, away_ms);
            "freeze"
        }
        8..=11 => {
            world.hand_over(world.any_shard(rng), node);
            "hand_over"
        }
        12 if world.is_whole() && rng.chance(0.5) => {
            world.stop(node, Stop::Crashed);
            world.replace_disk(node);
            world.run.notes().emptied.insert(node);
            world.restart_after(node, away_ms);
            "disk_replaced"
        }
        _ => return,
    };
    world.log_step(40, || format!("{kind}, with node {node}"));
    world.run.fault(kind);
}
