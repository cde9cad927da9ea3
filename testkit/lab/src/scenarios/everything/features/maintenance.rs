//! An operator who drains, restarts, replaces and removes nodes under load, pauses the rebalancing
//! and changes the replication factor. The nodes may be in several zones, and balance their load.
//!
//! - After a load, every node is ready, and no move is planned.
//! - No leadership moves for load while the balancing is paused.
//! - Without faults, a drained node leads nothing, and stopping it causes no election.

use std::sync::atomic::Ordering::Relaxed;

use duractor::cluster::{
    Cluster, ClusterError, ClusterState, DrainMode, DrainStatus, RejectReason,
    balance::Rules,
    event::{ClusterEvent, state_entity},
};

use super::super::{prelude::*, swarm::AVAILABLE_WITHIN};
use crate::scenarios::faults::corrupt_log;

const REASON: &str = "upkeep";
const REPLICATION: u8 = 3;
/// How long an order may still take effect after its process has ended.
const ORDER_LIFETIME_MS: u64 = 2_000;
/// How long a node may be down before its replicas move, in the seeds in which that is short.
const REPLACE_AFTER_MS: u64 = 1_000;

/// What the operator does. Those from `Decommission` on need three replicas of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Action {
    Pause,
    Maintain,
    RollingRestart,
    Decommission,
    Replicate,
    /// A node is down for so long that its replicas may move.
    Away,
    /// A node leaves, and joins again with an empty disk.
    Leave,
    /// A node's log is corrupted, and its disk is replaced.
    Damage,
}

const ACTIONS: [(Action, &str); 8] = [
    (Action::Pause, "rebalancing_paused"),
    (Action::Maintain, "drain"),
    (Action::RollingRestart, "rolling_restart"),
    (Action::Decommission, "decommission"),
    (Action::Replicate, "replication_changed"),
    (Action::Away, "node_away"),
    (Action::Leave, "leave"),
    (Action::Damage, "log_damaged"),
];

pub(crate) struct Maintenance {
    actions: Vec<(Action, &'static str)>,
    is_balanced: bool,
}

impl Maintenance {
    pub(crate) fn new(run: &Run, rng: &mut Rng) -> Self {
        let actions = ACTIONS.into_iter().filter(|it| run.plan.chooses(it.1, 0.5, rng)).collect();
        Self { actions, is_balanced: run.plan.chooses("balancing", 0.15, rng) }
    }
}

/// Gives an order through the next node. Only faults may make it fail.
async fn order<T: std::fmt::Debug>(
    world: &World,
    call: impl AsyncFnOnce(&Cluster) -> Result<T, ClusterError>,
) -> Result<T, String> {
    use RejectReason::{NobodyTakesOver, NotNow, Unfinished, WouldBreakQuorum};
    let id = world.next_node();
    let cluster = world.cluster(id).ok_or("the node is down")?;
    let result = world.run_on(id, AVAILABLE_WITHIN, async |_| call(&cluster).await).await;
    world.log_step(60, || format!("an order through node {id}: {result:?}"));
    match &result {
        // This order must not take effect after the next one.
        Err(_) | Ok(Err(ClusterError::TimedOut { .. })) => wait(ORDER_LIFETIME_MS).await,
        Ok(Ok(_) | Err(ClusterError::Closed)) => {}
        Ok(Err(ClusterError::Refused(
            WouldBreakQuorum { .. } | NobodyTakesOver { .. } | NotNow { .. } | Unfinished { .. },
        ))) => {}
        Ok(Err(error)) => world.violated(format!("S: an order failed unexpectedly: {error}")),
    }
    result?.map_err(|error| error.to_string())
}

/// Repeats an order until it succeeds.
async fn insist(
    world: &World,
    call: impl AsyncFn(&Cluster) -> Result<(), ClusterError>,
) -> Checked {
    world.eventually("an order", async || order(world, &call).await).await
}

async fn drain(world: &World, node: NodeId, mode: DrainMode) -> Result<DrainStatus, String> {
    order(world, async |it| it.drain(node, mode, REASON).await).await
}

async fn resume(world: &World, node: NodeId) -> Checked {
    insist(world, async |it| it.resume(node, REASON).await).await
}

async fn stop(world: &World, node: NodeId, rng: &mut Rng) {
    match rng.below(3) {
        0 => world.stop(node, Stop::Crashed),
        1 => world.stop(node, Stop::Killed),
        _ => world.shut_down(node).await,
    }
}

/// Waits until a node is ready, or the faults have ended.
async fn until_ready(swarm: &Swarm, world: &World, node: NodeId) {
    while swarm.has_faults() && !world.cluster(node).is_some_and(|it| it.status().ready) {
        wait(50).await;
    }
}

fn replace(world: &Arc<World>, node: NodeId) {
    world.stop(node, Stop::Killed);
    world.replace_disk(node);
    world.start(node, false);
}

async fn maintain(swarm: &Swarm, world: &Arc<World>, node: NodeId, rng: &mut Rng) -> Checked {
    let drained = drain(world, node, DrainMode::Leaderships).await;
    if drained.is_ok_and(|status| status.safe_to_stop) && rng.chance(0.7) {
        stop(world, node, rng).await;
        wait(rng.below(600)).await;
        world.start(node, false);
        until_ready(swarm, world, node).await;
    }
    resume(world, node).await
}

async fn perform(swarm: &Swarm, world: &Arc<World>, action: Action, rng: &mut Rng) -> Checked {
    let node = world.any_node(rng);
    match action {
        Action::Pause => {
            let _ = match rng.chance(0.5) {
                true => order(world, async |it| it.rebalance_pause(REASON).await).await,
                false => order(world, async |it| it.rebalance_cancel(REASON).await).await,
            };
            wait(rng.below(1_500)).await;
            insist(world, async |it| it.rebalance_resume(REASON).await).await?;
        }
        Action::Maintain => maintain(swarm, world, node, rng).await?,
        Action::RollingRestart => {
            for node in world.ids().into_iter().take_while(|_| swarm.has_faults()) {
                maintain(swarm, world, node, rng).await?;
            }
        }
        Action::Decommission => {
            let _ = drain(world, node, DrainMode::Decommission).await;
            wait(rng.below(400)).await;
            resume(world, node).await?;
        }
        Action::Replicate => {
            let factor = [1, 1, 2, 4][rng.index(4)];
            let _ = order(world, async |it| it.set_replication(factor, REASON).await).await;
            wait(rng.below(1_500)).await;
            insist(world, async |it| it.set_replication(REPLICATION, REASON).await).await?;
            // A node that still knows a lower factor would count its shards as fully replicated.
            let knows =
                |id| world.cluster(id).is_some_and(|it| it.state().replication == REPLICATION);
            while swarm.has_faults() && !world.ids().into_iter().all(knows) {
                wait(50).await;
            }
        }
        Action::Away => {
            world.stop(node, Stop::Crashed);
            wait(REPLACE_AFTER_MS + 500 + rng.below(1_000)).await;
            world.start(node, false);
        }
        Action::Leave => {
            let leave = async |node: &Node| node.cluster().expect("it is a member").leave().await;
            world.eventually("a node to leave", async || world.ask_on(node, leave).await).await?;
            world.shut_down(node).await;
            replace(world, node);
        }
        // The node may recover by itself, but some damage may be left undetected.
        Action::Damage => {
            world.run.has_damage.store(true, Relaxed);
            if corrupt_log(&world.target(), node, rng).await {
                until_ready(swarm, world, node).await;
                replace(world, node);
            }
        }
    }
    Ok(())
}

/// Waits until all replicas and leaders are in place.
async fn until_balanced(world: &World) -> Checked {
    let attempt = async || match order(world, async |it| it.plan().await).await? {
        plan if plan.moves.is_empty() && plan.unknown.is_empty() => Ok(()),
        plan => Err(plan.to_string()),
    };
    world.eventually("the cluster to be balanced", attempt).await
}

/// Replays the cluster's state, and checks each leadership that has moved for load.
async fn check_moves(world: &World) -> Checked {
    let read = async |node: &Node| -> Result<_, BoxError> {
        let entity = state_entity(node.journal().shard_map().get().initial())?;
        Ok(node.journal().replay(&entity, ReplayRange::ALL).try_concat().await?)
    };
    let mut state = ClusterState::default();
    for EventRecord { event, seq, timestamp, .. } in
        world.retry("the cluster's state", read).await?
    {
        // Events of another type do not pause the balancing.
        if ClusterEvent::schemas().iter().all(|schema| schema.name != &*event.name) {
            continue;
        }
        let events = ClusterEvent::decode(&event.name, event.schema_version, &event.payload);
        for event in events.map_err(|error| Violation(format!("S: {error}")))? {
            if let ClusterEvent::LeaderPreferred { pinned: false, .. } = event {
                world.count("moved_for_load");
                if state.held_back().is_some() {
                    return violated(format!("S: {event:?} while the balancing was paused"));
                }
            }
            state.apply(&event, seq, timestamp);
        }
    }
    Ok(())
}

/// Returns each shard's latest term and leader, according to some of the nodes.
fn leaders(world: &World, is_asked: impl Fn(NodeId) -> bool) -> Vec<Option<(Term, NodeId)>> {
    let of = |shard| {
        let asked = world.clusters().filter(|it| is_asked(it.me().node));
        let groups = asked.map(|cluster| cluster.groups().group(shard));
        groups.filter_map(|group| Some((group.term, group.leader?.node))).max()
    };
    shard_map(world, world.shards()).shards().map(of).collect()
}

/// Drains, stops, starts and resumes a node without any faults.
async fn rehearse(world: &Arc<World>, mut rng: Rng) -> Checked {
    until_balanced(world).await?;
    let node = world.any_node(&mut rng);
    let check_leads_nothing = |when: &str| {
        let leads = leaders(world, |_| true).into_iter().flatten().any(|(_, it)| it == node);
        if leads { violated(format!("S: node {node} leads a shard {when}")) } else { Ok(()) }
    };
    // Leaderships that the node has only just received must be drained too.
    for shard in shard_map(&**world, world.shards()).shards().filter(|_| rng.chance(0.7)) {
        let leads = |it: &Cluster| it.groups().group(shard).role == Role::Leader;
        if let Some(owner) = world.clusters().find(leads) {
            let _ = timeout(AVAILABLE_WITHIN, owner.hand_over(shard, node)).await;
        }
    }
    let is_drained = async || match drain(world, node, DrainMode::Leaderships).await? {
        status if status.safe_to_stop && status.leads.is_empty() => Ok(()),
        status => Err(format!("{status:?}")),
    };
    world.within(AVAILABLE_WITHIN, "a node to be safe to stop", is_drained).await?;
    check_leads_nothing("although it is drained")?;
    let before = leaders(world, |id| id != node);
    stop(world, node, &mut rng).await;
    wait(4 * world.run.plan.timing_ms[2]).await;
    let after = leaders(world, |id| id != node);
    // A split that was requested earlier may add a shard.
    if !after.starts_with(&before) {
        return violated(format!(
            "S: node {node} was safe to stop, but {before:?} became {after:?}"
        ));
    }
    world.start(node, false);
    world.retry_on_all(AVAILABLE_WITHIN, "the shards", entities::probe).await?;
    wait(1_000).await;
    check_leads_nothing("although it was not resumed")?;
    resume(world, node).await?;
    world.count("drains_rehearsed");
    until_balanced(world).await?;
    world.until_whole().await
}

impl Feature for Maintenance {
    fn deploy(&self, layout: &mut Layout, rng: &mut Rng) {
        if layout.nodes < 3 {
            return;
        }
        layout.config.insert("cluster.moves", (1 + rng.below(3)).to_string());
        if rng.chance(0.3) {
            layout.config.insert("cluster.replace_after_ms", REPLACE_AFTER_MS.to_string());
        }
        let zones = if rng.chance(0.5) { 2 + rng.below(2) } else { 0 };
        for id in (1..=layout.nodes).map(NodeId).filter(|_| zones > 0) {
            let place = vec![
                ("node.zone", format!("zone-{}", rng.below(zones))),
                ("node.rack", format!("rack-{}", rng.below(zones))),
                ("node.weight", [50, 100, 100, 300][rng.index(4)].to_string()),
            ];
            layout.node_config.insert(id, place);
        }
        if self.is_balanced {
            // A load is short and light. If each node led only one shard, no move could help.
            let rules = Rules { margin_percent: 20, least_per_s: 5, hold_ms: 400, pause_ms: 800 };
            (layout.rules, layout.shards) = (Some(rules), layout.shards + 3);
        }
    }

    /// Performs one action at a time, because several could cost a shard its quorum.
    fn operate<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        Box::pin(async move {
            while swarm.has_faults() {
                wait(1 + rng.below(400)).await;
                let (world, mut actions) = (swarm.primary(), self.actions.clone());
                actions
                    .retain(|(action, _)| *action < Action::Decommission || world.has_replicas());
                let Some(&(action, name)) = rng.pick(&actions).filter(|_| world.ids().len() > 1)
                else {
                    break;
                };
                world.is_changing.store(true, Relaxed);
                world.until_whole().await?;
                world.log_step(59, || format!("the operator begins: {name}"));
                world.fault(name);
                // Faults can keep the cluster from being whole until they end. They then resume for
                // this last action.
                let is_last = !swarm.has_faults();
                swarm.extend_faults(if is_last { 600 } else { 0 });
                perform(swarm, &world, action, &mut rng).await?;
                world.is_changing.store(false, Relaxed);
                swarm.acted_on_all(Name::Maintenance);
                if is_last {
                    break;
                }
            }
            Ok(())
        })
    }

    fn drill<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        Box::pin(async move {
            let world = swarm.primary();
            // A move for load would also change the leaders.
            let can_rehearse = world.ids().len() >= 3 && !self.is_balanced;
            if can_rehearse && swarm.run.plan.chooses("rehearsal", 0.3, &mut rng) {
                rehearse(&world, rng).await?;
            }
            Ok(())
        })
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        Box::pin(async move {
            let world = swarm.primary();
            if world.ids().len() == 1 {
                return Ok(());
            }
            let is_ready = async |node: &Node| node.cluster().map_or(Ok(()), Cluster::readiness);
            world.retry_on_all(RECOVERY, "readiness", is_ready).await?;
            until_balanced(&world).await?;
            check_moves(&world).await
        })
    }
}
