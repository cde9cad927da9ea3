//! Operator actions: draining nodes, rolling restarts, pausing rebalancing and changing the
//! replication factor, plus a node that is down long enough for its replicas to be reassigned. At
//! the end of a run, a drain is rehearsed without faults, when its guarantees must hold exactly.

use duractor::cluster::{Cluster, ClusterError, DrainMode, DrainStatus, RejectReason};
use tokio::sync::Mutex;

use super::{
    health::{
        REPLICATED_WITHIN, SERVES_WITHIN, await_available, is_fully_replicated, ready, retry,
        soon_replicated,
    },
    world::World,
};
use crate::scenarios::prelude::*;

/// Timeout of one operator call.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a process's messages may still arrive after it ends. No session outlives it by more.
const MESSAGE_LIFETIME: Duration = Duration::from_secs(2);

/// An operator action.
#[derive(Debug, Clone, Copy)]
pub(crate) enum OperatorAction {
    /// A node is drained, stopped for a while, and resumed.
    Maintenance,
    /// A node is decommissioned and then resumed.
    Decommission,
    /// All nodes are drained and restarted in turn.
    Rolling,
    /// Rebalancing is paused for a while.
    Pause,
    /// A node is down long enough for its replicas to be reassigned.
    Away,
    /// The replication factor is changed for a while.
    Replicate,
}

/// Runs a membership change in the background, once no other is in progress and the cluster is
/// fully replicated.
pub(crate) fn change_members(
    world: &Arc<World>,
    members: &Arc<Mutex<()>>,
    change: impl Future<Output = ()> + Send + 'static,
) {
    let (world, members) = (world.clone(), members.clone());
    tokio::spawn(async move {
        let _guard = members.lock().await;
        if soon_replicated(&world).await {
            change.await;
        }
    });
}

/// Starts an action once no other membership change is in progress.
pub(crate) fn begin(
    world: &Arc<World>,
    action: OperatorAction,
    node: NodeId,
    rng: &mut Rng,
    members: &Arc<Mutex<()>>,
) {
    change_members(world, members, perform(world.clone(), action, node, rng.fork()));
}

async fn perform(world: Arc<World>, action: OperatorAction, node: NodeId, mut rng: Rng) {
    match action {
        OperatorAction::Maintenance => maintain(&world, node, &mut rng).await,
        OperatorAction::Decommission => decommission(&world, node, &mut rng).await,
        OperatorAction::Rolling => {
            for node in world.ids() {
                if world.is_ending() {
                    return;
                }
                maintain(&world, node, &mut rng).await;
            }
        }
        OperatorAction::Pause => pause(&world, &mut rng).await,
        OperatorAction::Away => away(&world, node).await,
        OperatorAction::Replicate => replicate(&world, &mut rng).await,
    }
}

/// Makes an operator call through any running process. Returns `None` if there is none or it does
/// not respond.
async fn ask<T: Send, F: Future<Output = T> + Send>(
    world: &World,
    call: impl FnOnce(Cluster) -> F,
) -> Option<T> {
    let mut up = world.processes().into_iter().filter(|process| !process.is_dead());
    let (cluster, process) = up.find_map(|process| Some((process.up().cluster?, process)))?;
    let reply = world.call(&process, CALL_TIMEOUT, call(cluster)).await;
    if reply.is_none() && process.is_dead() {
        // This request must not take effect after the operator's next one.
        sleep(MESSAGE_LIFETIME).await;
    }
    reply
}

/// Drains a node. Returns `None` if the drain was not confirmed.
async fn drain(world: &World, node: NodeId, mode: DrainMode) -> Option<DrainStatus> {
    let drain = |cluster: Cluster| async move { cluster.drain(node, mode, "upkeep").await };
    let drained = ask(world, drain).await;
    world.log_step(60, || format!("node {node} is drained: {drained:?}"));
    match drained? {
        Ok(status) => Some(status),
        Err(error) => {
            check_error(world, &error);
            None
        }
    }
}

/// Checks that an operator call may return this error while faults are being injected.
fn check_error(world: &World, error: &ClusterError) {
    match error {
        ClusterError::TimedOut { .. }
        | ClusterError::Closed
        | ClusterError::Refused(
            RejectReason::WouldBreakQuorum { .. }
            | RejectReason::NobodyTakesOver { .. }
            | RejectReason::NotNow { .. }
            | RejectReason::Unfinished { .. },
        ) => {}
        _ => world.violated(format!("S: an operator call failed unexpectedly: {error}")),
    }
}

/// Resumes a node, retrying until it succeeds, so that no node stays in maintenance.
async fn resume(world: &World, node: NodeId) {
    loop {
        let resume = |cluster: Cluster| async move { cluster.resume(node, "upkeep is over").await };
        let resumed = ask(world, resume).await;
        world.log_step(61, || format!("node {node} is resumed: {resumed:?}"));
        match resumed {
            Some(Ok(())) => return,
            Some(Err(error)) => check_error(world, &error),
            None => {}
        }
        sleep(Duration::from_millis(100)).await;
    }
}

async fn maintain(world: &Arc<World>, node: NodeId, rng: &mut Rng) {
    let drained = drain(world, node, DrainMode::Leaderships).await;
    if drained.is_some_and(|status| status.safe_to_stop) && rng.chance(0.7) {
        world.count("maintained");
        stop(world, node, rng).await;
        sleep(Duration::from_millis(rng.below(600))).await;
        world.start(node, false);
        ready(world, node, "a node in maintenance has not come back").await;
    }
    resume(world, node).await;
}

async fn stop(world: &Arc<World>, node: NodeId, rng: &mut Rng) {
    match rng.below(3) {
        0 => world.stop(node, Stop::Crashed),
        1 => world.stop(node, Stop::Killed),
        _ => world.shut_down(node).await,
    }
}

async fn decommission(world: &Arc<World>, node: NodeId, rng: &mut Rng) {
    if drain(world, node, DrainMode::Decommission).await.is_some() {
        world.count("decommissioned");
        sleep(Duration::from_millis(rng.below(400))).await;
    }
    resume(world, node).await;
}

async fn pause(world: &Arc<World>, rng: &mut Rng) {
    let finishes = rng.chance(0.5);
    let pause = |cluster: Cluster| async move {
        match finishes {
            true => cluster.rebalance_pause("upkeep").await,
            false => cluster.rebalance_cancel("upkeep").await,
        }
    };
    let paused = ask(world, pause).await;
    world.log_step(62, || format!("paused: {paused:?}"));
    sleep(Duration::from_millis(rng.below(1_000))).await;
    let resume = |cluster: Cluster| async move { cluster.rebalance_resume("upkeep is over").await };
    while !matches!(ask(world, resume).await, Some(Ok(()))) {
        sleep(Duration::from_millis(100)).await;
    }
}

/// Changes the replication factor, and restores it before any other action can lose a disk.
async fn replicate(world: &Arc<World>, rng: &mut Rng) {
    const USUAL: u8 = 3;
    let set = async |factor: u8| {
        let set = |cluster: Cluster| async move { cluster.set_replication(factor, "upkeep").await };
        let result = ask(world, set).await;
        world.log_step(64, || format!("the replication factor is {factor}: {result:?}"));
        result.is_some_and(|set| set.inspect_err(|error| check_error(world, error)).is_ok())
    };
    if set([1, 1, 2, 4][rng.index(4)]).await {
        world.count("replication_changed");
        sleep(Duration::from_millis(rng.below(1_500))).await;
    } else {
        sleep(MESSAGE_LIFETIME).await;
    }
    while !set(USUAL).await {
        sleep(Duration::from_millis(100)).await;
    }
    // A node that still knows the lower factor would count its shards as fully replicated.
    let is_known = || {
        let mut processes = world.processes().into_iter().map(|process| process.up().cluster);
        processes.all(|cluster| cluster.is_some_and(|it| it.state().replication == USUAL))
    };
    while !(world.is_ending() || is_known() && is_fully_replicated(world)) {
        sleep(Duration::from_millis(50)).await;
    }
}

/// Keeps a node down for longer than the others wait for it.
async fn away(world: &Arc<World>, node: NodeId) {
    world.count("away");
    world.stop(node, Stop::Crashed);
    sleep(Duration::from_millis(world.plan.replace_after_ms.min(3_000) + 500)).await;
    world.start(node, false);
    ready(world, node, "a node that was down has not come back").await;
}

// ----- checks without faults

/// Waits until all replicas and leaders are in place and no moves are planned.
pub(crate) async fn balanced(world: &Arc<World>) {
    let attempt = async || match ask(world, |cluster| async move { cluster.plan().await }).await {
        Some(Ok(plan)) if plan.moves.is_empty() && plan.unknown.is_empty() => Ok(()),
        Some(Ok(plan)) => Err(plan.to_string()),
        Some(Err(error)) => Err(error.to_string()),
        None => Err("no response".to_owned()),
    };
    let planned = retry(Instant::now() + REPLICATED_WITHIN, 100, attempt).await;
    world.check(planned.map_err(|last| format!("the cluster never became balanced: {last}")));
}

/// Returns the shards that a node claims to lead, except those for which other nodes know a later
/// term. A deposed leader only finds out with the next heartbeat.
fn led(world: &World, node: NodeId) -> Vec<ShardId> {
    let Some(cluster) = world.cluster(node) else {
        return Vec::new();
    };
    let known = leaders(world, node);
    let leads = |shard: &ShardId| {
        let own = cluster.groups().group(*shard);
        let later = known[usize::from(shard.0)].is_some_and(|(term, _)| term > own.term.0);
        own.role == Role::Leader && !later
    };
    world.shard_map().shards().filter(leads).collect()
}

/// Returns each shard's term and leader according to the other nodes.
fn leaders(world: &World, but: NodeId) -> Vec<Option<(u64, u32)>> {
    let clusters = world.processes().into_iter().filter(|process| process.node != but);
    let clusters: Vec<Cluster> = clusters.filter_map(|process| process.up().cluster).collect();
    let of = |shard| {
        let groups = clusters.iter().map(|cluster| cluster.groups().group(shard));
        let known = groups.filter_map(|group| Some((group.term.0, group.leader?.node.0)));
        known.max()
    };
    world.shard_map().shards().map(of).collect()
}

/// Drains, stops, starts and resumes a node without any faults, checking each guarantee strictly.
pub(crate) async fn rehearse(world: &Arc<World>) {
    balanced(world).await;
    let mut rng = world.fork_rng();
    let node = world.any_node(&mut rng);
    // Leaderships that the node has only just received must be drained too.
    hand_over_to(world, node, &mut rng).await;
    let Some(status) = must_drain(world, node).await else { return };
    let led_still = led(world, node);
    if !led_still.is_empty() || !status.leads.is_empty() {
        return world.violated(format!("node {node} leads {led_still:?} although it is drained"));
    }
    let before = leaders(world, node);
    stop(world, node, &mut rng).await;
    // Wait long enough for any election to start.
    let elections = Duration::from_millis(4 * world.plan.timing_ms.2);
    sleep(elections).await;
    let after = leaders(world, node);
    if before != after {
        return world.violated(format!(
            "node {node} was safe to stop, but leaders changed from {before:?} to {after:?}"
        ));
    }
    world.start(node, false);
    await_available(world).await;
    sleep(Duration::from_secs(1)).await;
    let led_again = led(world, node);
    if !led_again.is_empty() {
        return world
            .violated(format!("node {node} leads {led_again:?} although it was not resumed"));
    }
    resume(world, node).await;
    balanced(world).await;
    world.count("rehearsed");
}

/// Manually transfers some shards to a node, ignoring failures.
async fn hand_over_to(world: &World, node: NodeId, rng: &mut Rng) {
    let shards: Vec<ShardId> = world.shard_map().shards().collect();
    for shard in shards.into_iter().filter(|_| rng.chance(0.7)) {
        let mut leads =
            world.clusters().filter(|cluster| cluster.groups().group(shard).role == Role::Leader);
        let Some(leader) = leads.next().filter(|leader| leader.me().node != node) else { continue };
        let moved = tokio::time::timeout(CALL_TIMEOUT, leader.hand_over(shard, node)).await;
        world.log_step(63, || format!("{shard} to node {node}: {moved:?}"));
    }
}

/// Drains a node. Without faults the drain must succeed, and the node must soon be safe to stop.
async fn must_drain(world: &World, node: NodeId) -> Option<DrainStatus> {
    let attempt = async || match drain(world, node, DrainMode::Leaderships).await {
        Some(status) if status.safe_to_stop => Ok(status),
        status => Err(format!("node {node} never became safe to stop: {status:?}")),
    };
    let drained = retry(Instant::now() + SERVES_WITHIN, 100, attempt).await;
    drained.map_err(|what| world.violated(what)).ok()
}
