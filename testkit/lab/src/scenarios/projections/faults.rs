//! The faults that are injected under load.

use super::world::World;
use crate::scenarios::{
    deployment::{Deployment, NodeFault},
    prelude::*,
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
    let fault = match rng.below(if world.is_standalone() { 5 } else { 13 }) {
        0 | 1 => NodeFault::Crash,
        2 => NodeFault::Restart,
        3 => {
            world.database.fail_for(Duration::from_millis(rng.below(1_000)));
            return world.record_fault("database_outage", node);
        }
        4 => NodeFault::SlowDisk,
        5 | 6 => {
            let other = world.other_than(node, rng);
            NodeFault::Partition(rng.chance(0.4).then_some(other))
        }
        7 => NodeFault::Freeze,
        8..=11 => NodeFault::HandOver,
        12 if world.is_whole() && rng.chance(0.5) => {
            world.run.notes().emptied.insert(node);
            NodeFault::LostDisk
        }
        _ => return,
    };
    world.inject(fault, node, away_ms, rng);
}
