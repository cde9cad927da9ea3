//! The faults that are injected while a cluster forms.

use duractor_testkit::__private::machines::is_fully_replicated;

use super::world::{SHARDS, World};
use crate::scenarios::prelude::*;

/// Starts a node after a delay, unless it is running by then.
pub(super) fn start_after(world: &Arc<World>, node: NodeId, ms: u64) {
    let world = world.clone();
    tokio::spawn(async move {
        sleep(Duration::from_millis(ms)).await;
        world.start(node, world.plan.flag);
    });
}

/// Injects one random fault.
pub(super) fn inject(world: &Arc<World>, rng: &mut Rng) {
    let (ids, net) = (world.ids(), &world.machines().net);
    // Node 1 takes most of the steps, so it gets more of the faults.
    let node = if rng.chance(0.3) { NodeId(1) } else { ids[rng.index(ids.len())] };
    let other = ids[(node.0 as usize + rng.index(ids.len() - 1)) % ids.len()];
    let kind = match rng.below(11) {
        0 => {
            partition(world, rng);
            "partition"
        }
        1 => {
            net.cut(node, other);
            "cut"
        }
        2 | 3 => {
            restore_links(world);
            "links_restored"
        }
        4 => {
            net.slow(node, other, Duration::from_millis(rng.below(400)), 0);
            "slow_link"
        }
        5 => {
            net.break_session(node, other);
            "session_broken"
        }
        6 => {
            world.freeze(node, downtime_ms(rng));
            "freeze"
        }
        7 => {
            world.stop(node, if rng.chance(0.5) { Stop::Killed } else { Stop::Crashed });
            start_after(world, node, downtime_ms(rng));
            "crash"
        }
        8 | 9 => {
            // The first few operations write the identity, and later ones the groups.
            let most = 4 << rng.below(6);
            world.place(node).sim().disk().crash_at(1 + rng.below(most));
            "crash_point"
        }
        _ => return wipe(world, node, rng),
    };
    world.log_step(40, || format!("{kind}, with nodes {node} and {other}"));
    world.fault(kind);
}

/// Splits the nodes into two halves at random.
pub(super) fn partition(world: &World, rng: &mut Rng) {
    let mut rest = world.ids();
    let half: Vec<_> = (0..rest.len() / 2).map(|_| rest.remove(rng.index(rest.len()))).collect();
    world.log_step(41, || format!("{half:?} are cut off from {rest:?}"));
    half.iter().for_each(|one| rest.iter().for_each(|other| separate(world, *one, *other)));
}

fn separate(world: &World, one: NodeId, other: NodeId) {
    world.machines().net.cut(one, other);
    world.machines().net.cut(other, one);
}

fn restore_links(world: &World) {
    for from in world.ids() {
        for to in world.ids().into_iter().filter(|to| *to != from) {
            world.machines().net.restore_link(from, to);
        }
    }
}

/// Wipes all founders but the last, and cuts them off from every node that keeps its disk.
pub(super) fn wipe_and_isolate(world: &Arc<World>, rng: &mut Rng) {
    restore_links(world);
    let (wiped, kept): (Vec<_>, Vec<_>) =
        world.ids().into_iter().partition(|node| node.0 < world.plan.expect);
    for node in wiped {
        kept.iter().for_each(|other| separate(world, node, *other));
        wipe(world, node, rng);
    }
    world.fault("founders_isolated");
}

/// Replaces a node's disk with an empty one, if the guarantee allows it: once the cluster has
/// served, some founder must keep its directory. Unless the plan is reckless, the cluster must also
/// be able to recover.
fn wipe(world: &Arc<World>, node: NodeId, rng: &mut Rng) {
    world.check_disks();
    let mut others = world.holders();
    others.remove(&node);
    let founder_remains = others.keys().any(|other| other.0 <= world.plan.expect);
    let allowed = match world.plan.reckless {
        true => founder_remains || !world.notes().served,
        false => founder_remains && is_fully_replicated(&**world, SHARDS),
    };
    if !allowed {
        return;
    }
    world.stop(node, Stop::Crashed);
    world.replace_disk(node);
    if others.is_empty() {
        world.forget_cluster();
    }
    world.fault("disk_replaced");
    start_after(world, node, downtime_ms(rng));
}
