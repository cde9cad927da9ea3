//! Group membership: initializes groups, moves them, and replaces nodes that lost their disk.
//! Changes run one at a time and to completion, so at most one voter per group is ever without its
//! disk.

use super::{
    Planted,
    fault_kind::Fault,
    tails,
    world::{Process, World},
};
use crate::scenarios::{faults, planting::is_left_out, prelude::*};

/// The members of each group, as of the completion of the current change.
#[derive(Debug, Clone, Default)]
pub(crate) struct Members {
    pub(crate) voters: BTreeMap<ShardId, BTreeSet<Member>>,
    pub(crate) learners: BTreeMap<ShardId, BTreeSet<Member>>,
}

/// Initializes all groups, before any fault is injected.
pub(crate) async fn initialize(world: &Arc<World>) -> Members {
    let mut members = Members::default();
    // Wait for the links, without which a leader cannot reach its followers.
    sleep(Duration::from_millis(60)).await;
    for shard in world.shards() {
        let count = world.plan.voters.min(world.plan.nodes);
        let place = |n| NodeId(1 + (u32::from(shard.0) + n) % world.plan.nodes);
        let voters: BTreeSet<_> = (0..count).map(|n| world.node(place(n)).member()).collect();
        if let Some(process) = world.process(place(0)) {
            let made = process.log.initialize(shard, voters.clone());
            match world.call(&process, made).await {
                Some(Ok(())) => {}
                Some(Err(error)) => {
                    world.violated(format!("V: failed to initialize {shard}: {error}"))
                }
                None => world.violated(format!("V: initializing {shard} did not complete")),
            }
        }
        members.voters.insert(shard, voters);
        members.learners.insert(shard, BTreeSet::new());
    }
    members
}

/// Makes membership changes until the load phase ends, then completes the current one.
pub(crate) async fn change(world: Arc<World>, mut members: Members) -> Members {
    let mut rng = world.fork_rng();
    let of = |fault: &Fault| fault.is_membership_fault();
    let faults: Vec<_> = world.plan.faults.iter().copied().filter(of).collect();
    while !world.is_ending() {
        sleep(Duration::from_millis(50 + rng.below(4 * world.plan.fault_interval_ms))).await;
        let Some(fault) = rng.pick(&faults).copied() else { break };
        if world.is_ending() {
            break;
        }
        world.recorder.fault(fault.name());
        world.log_step(60 ^ (fault as u64) << 8, || format!("members: {}", fault.name()));
        match fault {
            Fault::Transfer => transfer(&world, &members, &mut rng).await,
            Fault::Move => move_shard(&world, &mut members, &mut rng).await,
            Fault::Replace => replace(&world, &mut members, faults::any(&world, &mut rng)).await,
            Fault::Damage => damage(&world, &mut members, &mut rng).await,
            Fault::DamageTail => damage_tail(&world, &mut members, &mut rng).await,
            _ => {}
        }
    }
    members
}

async fn transfer(world: &Arc<World>, members: &Members, rng: &mut Rng) {
    let shard = ShardId(rng.below(u64::from(world.plan.log.shards)) as u16);
    let voters: Vec<_> = members.voters[&shard].iter().copied().collect();
    let (Some(to), Some(process)) = (rng.pick(&voters).copied(), leader(world, shard)) else {
        return;
    };
    world.log_step(61, || format!("{shard}: {} transfers leadership to {to}", process.node));
    let call = process.log.transfer_leadership(shard, to);
    if let Some(Err(error)) = world.call(&process, call).await {
        world.failed(&process, &error);
    }
}

/// Changes a random shard's voters and learners.
async fn move_shard(world: &Arc<World>, members: &mut Members, rng: &mut Rng) {
    let shard = ShardId(rng.below(u64::from(world.plan.log.shards)) as u16);
    let mut left: Vec<_> = world.nodes.values().map(|node| node.member()).collect();
    let count = 1 + rng.index(left.len());
    let count = if rng.chance(0.6) { count.max(3) } else { count };
    let voters: BTreeSet<_> =
        (0..count.min(left.len())).map(|_| left.swap_remove(rng.index(left.len()))).collect();
    let learners = left.into_iter().filter(|_| rng.chance(0.3)).collect();
    settle(world, members, shard, voters, learners).await;
}

/// If any shard would not survive the loss of `node`, makes every node a voter of every shard.
async fn make_expendable(world: &Arc<World>, members: &mut Members, node: NodeId) {
    let alone =
        |voters: &BTreeSet<Member>| voters.len() < 3 && voters.iter().any(|m| m.node == node);
    if members.voters.values().any(alone) {
        for shard in world.shards() {
            let all = world.nodes.values().map(|node| node.member()).collect();
            settle(world, members, shard, all, BTreeSet::new()).await;
        }
    }
}

/// Wipes a node's disk and replaces the node with its next incarnation.
pub(crate) async fn replace(world: &Arc<World>, members: &mut Members, node: NodeId) {
    // Losing a sole voter would lose its shard's events.
    make_expendable(world, members, node).await;
    let old = world.node(node).member();
    world.stop(node, Stop::Crashed);
    world.replace_disk(node);
    let new = world.node(node).member();
    world.log_step(62, || format!("the disk of {old} is lost; {new} replaces it"));
    world.start(node).await;
    if world.planted == Some(Planted::WipedDisk) {
        return;
    }
    for shard in world.shards() {
        let swap = |of: &BTreeSet<Member>| {
            of.iter().map(|m| if *m == old { new } else { *m }).collect::<BTreeSet<_>>()
        };
        let (voters, learners) = (swap(&members.voters[&shard]), swap(&members.learners[&shard]));
        if (&voters, &learners) != (&members.voters[&shard], &members.learners[&shard]) {
            settle(world, members, shard, voters, learners).await;
        }
    }
}

/// Corrupts a random node's log and then replaces its disk.
async fn damage(world: &Arc<World>, members: &mut Members, rng: &mut Rng) {
    let node = faults::any(world, rng);

    // The node's log may fail to open afterwards, so no shard may depend on it.
    make_expendable(world, members, node).await;
    // With this bug the log opens, so nobody learns that the disk must be replaced.
    let is_hidden = world.planted == Some(Planted::CutAtDamage) && !is_left_out();
    if faults::corrupt_log(world, node, rng).await && !is_hidden {
        replace(world, members, node).await;
    }
}

/// Corrupts a random node's last write, and waits until the node has recovered or has been
/// replaced. Until then, the write may be on fewer disks than a quorum.
async fn damage_tail(world: &Arc<World>, members: &mut Members, rng: &mut Rng) {
    let node = faults::any(world, rng);

    make_expendable(world, members, node).await;
    tails::damage(world, node, rng).await;
    let member = world.node(node).member();
    let is_recovered = |process: Arc<Process>| {
        let mut voted = members.voters.iter().filter(|(_, voters)| voters.contains(&member));
        voted.all(|(shard, _)| {
            let group = process.log.group(*shard);
            group.role != Role::Outside && !group.recovering
        })
    };
    while !world.node(node).is_corrupted() {
        if world.process(node).is_some_and(is_recovered) || world.recorder.is_violated() {
            return;
        }
        sleep(Duration::from_millis(40)).await;
    }
    replace(world, members, node).await;
}

fn leader(world: &World, shard: ShardId) -> Option<Arc<Process>> {
    let leads = |process: &Arc<Process>| process.log.group(shard).role == Role::Leader;
    let mut leaders: Vec<_> = world.processes().into_iter().filter(leads).collect();
    leaders.sort_by_key(|process| process.log.group(shard).term);
    leaders.pop()
}

/// Retries the membership change on the current leader until the group has these members.
async fn settle(
    world: &Arc<World>,
    members: &mut Members,
    shard: ShardId,
    voters: BTreeSet<Member>,
    learners: BTreeSet<Member>,
) {
    let name =
        |of: &BTreeSet<Member>| of.iter().map(Member::to_string).collect::<Vec<_>>().join(" ");
    world.log_step(64, || {
        format!("{shard}: voters {}, learners {}", name(&voters), name(&learners))
    });
    while !world.recorder.is_violated() {
        if let Some(process) = leader(world, shard) {
            let change = process.log.change_members(shard, voters.clone(), learners.clone());
            match world.call(&process, change).await {
                Some(Ok(())) => break,
                Some(Err(error)) => {
                    world.log_step(65, || format!("{shard}: membership change failed: {error}"));
                    world.failed(&process, &error);
                    if matches!(error, JournalError::OutcomeUnknown { .. }) {
                        sleep(Duration::from_millis(50)).await;
                    }
                }
                None => {}
            }
        }
        sleep(Duration::from_millis(40)).await;
    }
    world.log_step(66, || format!("{shard}: membership change complete"));
    members.voters.insert(shard, voters);
    members.learners.insert(shard, learners);
}
