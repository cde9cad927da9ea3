//! Fault injection. Faults start one at a time, but some last a while and overlap.

use duractor::cluster::Groups;
use tokio::sync::Mutex;

use super::{
    Planted,
    fault_kind::Fault,
    health::ready,
    operator_actions::{self, OperatorAction, change_members},
    world::{LOGS_CORRUPTED, World},
};
use crate::scenarios::{
    faults::{self, Size, down, leader, ms, two},
    prelude::*,
};

impl faults::Nodes for World {
    fn size(&self) -> Size {
        let election_ms = self.plan.timing_ms.2;
        Size { nodes: self.plan.nodes, shards: self.plan.shards, election_ms }
    }

    fn net(&self) -> &SimNetwork {
        &self.machines.net
    }

    fn sim(&self, id: NodeId) -> Arc<SimEnv> {
        self.place(id).sim()
    }

    fn is_up(&self, id: NodeId) -> bool {
        self.place(id).is_up()
    }

    fn leader(&self, shard: ShardId) -> Option<NodeId> {
        let leads = |process: &&Arc<Process>| {
            let cluster = process.up().cluster;
            cluster.is_some_and(|cluster| cluster.groups().group(shard).role == Role::Leader)
        };
        self.processes().iter().find(leads).map(|process| process.node)
    }

    fn is_ending(&self) -> bool {
        World::is_ending(self)
    }

    fn log_step(&self, mark: u64, text: impl FnOnce() -> String) {
        Site::log_step(self, mark, text);
    }

    fn start(self: &Arc<Self>, id: NodeId) -> BoxFuture<'static, ()> {
        Site::start(self, id, false);
        Box::pin(std::future::ready(()))
    }

    fn stop(&self, id: NodeId, how: Stop) {
        Site::stop(self, id, how);
    }
}

/// Injects faults until the load phase ends.
pub(crate) async fn inject_faults(world: Arc<World>) {
    let mut rng = world.fork_rng();
    // Allow one membership change at a time, because more could cost a group its quorum.
    let members = Arc::new(Mutex::new(()));
    while !world.is_ending() {
        sleep(ms(1 + rng.below(2 * world.plan.fault_interval_ms))).await;
        check_no_lost_entries(&world);
        let Some(fault) = rng.pick(&world.plan.faults).copied() else { return };
        if !world.is_ending() {
            inject_one(&world, fault, &mut rng, &members).await;
        }
        if world.plan.extra.replication && rng.chance(0.3) {
            let node = world.any_node(&mut rng);
            operator_actions::begin(&world, OperatorAction::Replicate, node, &mut rng, &members);
        }
    }
    // Wait for the membership change in progress.
    drop(members.lock().await);
}

/// Invariant A: a disk keeps what it acknowledged unless it is corrupted. The leader detects and
/// repairs such a loss, so no other check may reveal it.
fn check_no_lost_entries(world: &World) {
    let clusters: Vec<_> = world.clusters().collect();
    let is_sound = |member: &Member| {
        clusters.iter().any(|cluster| cluster.me() == *member)
            && !world.place(member.node).sim().disk().has_flipped_bits()
    };
    for cluster in &clusters {
        for shard in world.shard_map().shards() {
            let forgetful = cluster.groups().group(shard).forgetful;
            if let Some(member) = forgetful.into_iter().find(&is_sound) {
                world.violated(format!("A: {member} lost acknowledged entries of {shard}"));
            }
        }
    }
}

async fn inject_one(world: &Arc<World>, fault: Fault, rng: &mut Rng, members: &Arc<Mutex<()>>) {
    let node = world.any_node(rng);
    world.fault(fault.name());
    world.log_step(50 ^ (fault as u64) << 8, || format!("fault: {}", fault.name()));
    let mut operate = |action| operator_actions::begin(world, action, node, rng, members);
    match fault {
        Fault::Crash => down(world, node, Stop::Crashed, downtime_ms(rng)),
        Fault::Kill => down(world, node, Stop::Killed, downtime_ms(rng)),
        Fault::CrashMany => faults::crash_many(world, node, rng),
        Fault::CrashAtAck => world.crash_at_ack.store(true, Ordering::Relaxed),
        Fault::CrashLoop => faults::crash_loop(world, node, rng.fork()),
        Fault::TwoVotes => faults::two_votes(world, rng).await,
        Fault::Restart => world.restart(node, downtime_ms(rng)),
        Fault::LeaderAlone => faults::leader_alone(world, rng),
        Fault::Cut => faults::cut(world, rng),
        Fault::Slow => {
            let (from, to) = two(world, rng);
            world.machines.net.slow(from, to, ms(rng.below(80)), rng.below(20_000));
        }
        Fault::Break => faults::break_sessions(world, rng),
        Fault::Freeze => {
            let node = if rng.chance(0.5) { leader(world, rng) } else { node };
            let ms = 30 + rng.below(1_200);
            // Do not extend a freeze in progress.
            if !world.place(node).is_frozen() {
                world.freeze(node, ms);
            }
        }
        Fault::Skew => {
            let hour = 3_600_000;
            let skew = rng.below(2 * hour) as i64 - hour as i64;
            world.schedules.skewed(skew);
            world.place(node).sim().set_skew_ms(skew);
        }
        Fault::Stall => faults::stall(world, node, rng.fork()),
        Fault::FailSync => faults::fail_sync(world, node, rng),
        Fault::Damage => change_members(world, members, damage(world.clone(), node, rng.fork())),
        Fault::Transfer => transfer(world, node, rng),
        Fault::Replace => change_members(world, members, replace(world.clone(), node)),
        Fault::Leave => change_members(world, members, leave(world.clone(), node)),
        Fault::Maintain => operate(OperatorAction::Maintenance),
        Fault::Decommission => operate(OperatorAction::Decommission),
        Fault::Rolling => operate(OperatorAction::Rolling),
        Fault::Pause => operate(OperatorAction::Pause),
        Fault::Away => operate(OperatorAction::Away),
    }
}

fn transfer(world: &Arc<World>, to: NodeId, rng: &mut Rng) {
    let shard = ShardId(rng.below(world.shard_map().count().into()) as u16);
    let from = leader(world, rng);
    let world = world.clone();
    tokio::spawn(async move {
        let Some((process, _)) = world.process(from) else { return };
        let Some(cluster) = process.up().cluster else { return };
        if world.planted == Some(Planted::HandOverUnstopped) {
            return transfer_unstopped(cluster.groups(), world.plan.shards, to).await;
        }
        let moved = cluster.hand_over(shard, to);
        let moved = world.call(&process, Duration::from_secs(5), moved).await;
        world.log_step(54, || format!("{shard} from node {from} to {to}: {moved:?}"));
    });
}

/// Transfers all of a node's leaderships while its singletons are still running.
async fn transfer_unstopped(groups: Arc<dyn Groups>, shards: u16, to: NodeId) {
    for shard in (0..shards).map(ShardId) {
        let group = groups.group(shard);
        let to = group.voters.into_iter().find(|voter| voter.node == to);
        if let (Role::Leader, Some(to)) = (group.role, to) {
            // The result does not matter.
            let _ = groups.transfer_leadership(shard, to).await;
        }
    }
}

/// Destroys a node's disk and restarts the node with an empty one.
async fn replace(world: Arc<World>, node: NodeId) {
    world.count("replaced");
    world.stop(node, Stop::Crashed);
    world.replace_disk(node);
    world.start(node, false);
    ready(&world, node, "a node with an empty disk has not rejoined").await;
}

/// Corrupts a node's log. The node may recover by itself, as a new member or with other files. Its
/// disk is replaced anyway, because some damage may be undetected. No other disk is lost in the
/// meantime.
async fn damage(world: Arc<World>, node: NodeId, mut rng: Rng) {
    if faults::corrupt_log(&world, node, &mut rng).await {
        world.count(LOGS_CORRUPTED);
        ready(&world, node, "a node with a corrupted log has not come back").await;
        replace(world, node).await;
    }
}

/// Makes a node leave, retrying as often as necessary, and rejoin with an empty disk.
async fn leave(world: Arc<World>, node: NodeId) {
    while !has_left(&world, node).await {
        sleep(ms(100)).await;
    }
    world.count("left");
    world.shut_down(node).await;
    world.stop(node, Stop::Killed);
    world.replace_disk(node);
    world.start(node, false);
    ready(&world, node, "a node that left has not rejoined").await;
}

async fn has_left(world: &Arc<World>, node: NodeId) -> bool {
    let Some((process, _)) = world.process(node) else { return false };
    let Some(cluster) = process.up().cluster else { return false };
    let left = world.call(&process, Duration::from_secs(10), cluster.leave()).await;
    world.log_step(55, || format!("node {node} leaves: {left:?}"));
    matches!(left, Some(Ok(())))
}
