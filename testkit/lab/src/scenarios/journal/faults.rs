//! Fault scheduling. Faults are injected one after another, but some persist and overlap.

use super::{
    fault_kind::Fault,
    tails,
    world::{Process, World},
};
use crate::scenarios::{
    faults::{self, Size, down, leader, ms, two},
    prelude::*,
};

impl faults::Nodes for World {
    fn size(&self) -> Size {
        let (plan, election_ms) = (&self.plan, self.plan.timing.election_max_ms);
        Size { nodes: plan.nodes, shards: plan.log.shards, election_ms }
    }

    fn net(&self) -> &SimNetwork {
        &self.net
    }

    fn sim(&self, id: NodeId) -> Arc<SimEnv> {
        self.node(id).sim()
    }

    fn is_up(&self, id: NodeId) -> bool {
        self.node(id).is_up()
    }

    fn leader(&self, shard: ShardId) -> Option<NodeId> {
        let leads = |process: &&Arc<Process>| process.log.group(shard).role == Role::Leader;
        self.processes().iter().find(leads).map(|process| process.node)
    }

    fn is_ending(&self) -> bool {
        World::is_ending(self)
    }

    fn log_step(&self, mark: u64, text: impl FnOnce() -> String) {
        World::log_step(self, mark, text);
    }

    fn start(self: &Arc<Self>, id: NodeId) -> BoxFuture<'static, ()> {
        let world = self.clone();
        Box::pin(async move { World::start(&world, id).await })
    }

    fn stop(&self, id: NodeId, how: Stop) {
        World::stop(self, id, how);
    }
}

/// Injects faults until the load phase ends.
pub(crate) async fn inject_faults(world: Arc<World>) {
    let mut rng = world.fork_rng();
    let of = |kind: &Fault| !kind.is_membership_fault();
    let faults: Vec<_> = world.plan.faults.iter().copied().filter(of).collect();
    while !world.is_ending() {
        sleep(ms(1 + rng.below(2 * world.plan.fault_interval_ms))).await;
        nothing_is_forgotten(&world);
        let Some(kind) = rng.pick(&faults).copied() else { return };
        if world.is_ending() {
            return;
        }
        inject(&world, kind, &mut rng).await;
        if kind == Fault::Lull
            && !world.is_ending()
            && let Some(next) = rng.pick(&faults).copied().filter(|next| *next != Fault::Lull)
        {
            inject(&world, next, &mut rng).await;
        }
    }
}

/// Checks invariant A: a disk keeps what it has acknowledged, unless it is corrupted. The leader
/// detects and repairs such a loss, so no other check might notice it.
fn nothing_is_forgotten(world: &World) {
    let is_intact = |member: &Member| {
        let node = world.node(member.node);
        node.member() == *member && !node.sim().disk().has_flipped_bits()
    };
    for process in world.processes() {
        for shard in world.shards() {
            let forgetful = process.log.group(shard).forgetful;
            if let Some(member) = forgetful.into_iter().find(&is_intact) {
                world.violated(format!("A: {member} has forgotten entries of {shard}"));
            }
        }
    }
}

async fn inject(world: &Arc<World>, kind: Fault, rng: &mut Rng) {
    let node = faults::any(world, rng);
    world.recorder.fault(kind.name());
    world.log_step(50 ^ (kind as u64) << 8, || format!("fault: {}", kind.name()));
    match kind {
        Fault::Crash => down(world, node, Stop::Crashed, downtime_ms(rng)),
        Fault::Kill => down(world, node, Stop::Killed, downtime_ms(rng)),
        Fault::CrashMany => faults::crash_many(world, node, rng),
        Fault::CrashAtAck => world.notes().crash_at_ack = true,
        Fault::LongDowntime => down(world, node, Stop::Crashed, 600 + rng.below(1_500)),
        Fault::CrashLoop => faults::crash_loop(world, node, rng.fork()),
        Fault::TwoVotes => faults::two_votes(world, rng).await,
        Fault::LeaderAlone => faults::leader_alone(world, rng),
        Fault::Cut => faults::cut(world, rng),
        Fault::Slow => {
            let (from, to) = two(world, rng);
            let (delay, ns_per_byte) = (ms(rng.below(80)), rng.below(20_000));
            world.log_step(51, || {
                format!("{from} to {to} takes {delay:?} plus {ns_per_byte} ns per byte")
            });
            world.net.slow(from, to, delay, ns_per_byte);
        }
        Fault::Break => faults::break_sessions(world, rng),
        Fault::Freeze => {
            let node = if rng.chance(0.5) { leader(world, rng) } else { node };
            world.freeze(node, 30 + rng.below(1_200));
        }
        Fault::Skew => {
            let skew = rng.below(600_000) as i64 - 300_000;
            world.node(node).sim().set_skew_ms(skew);
        }
        Fault::Stall => faults::stall(world, node, rng.fork()),
        Fault::FailSync => faults::fail_sync(world, node, rng),
        Fault::Maintain => maintain(world, node),
        Fault::Lull => {
            let asleep_ms = 25 * world.plan.timing.heartbeat_ms;
            world.notes().lull_until = Some(Instant::now() + ms(asleep_ms + rng.below(600)));
            // The next fault should meet sleeping groups, or groups that are about to sleep.
            sleep(ms(asleep_ms - rng.below(asleep_ms / 4))).await;
        }
        Fault::TearTails => tails::tear(world, node, rng),
        Fault::Transfer | Fault::Move | Fault::Replace | Fault::Damage | Fault::DamageTail => {}
    }
}

fn maintain(world: &Arc<World>, node: NodeId) {
    let world = world.clone();
    tokio::spawn(async move {
        let Some(process) = world.process(node) else { return };
        if let Some(Err(error)) = world.call(&process, process.log.maintain()).await {
            world.failed(&process, &error);
        }
    });
}
