//! Fault injection for both journal-only nodes and the complete nodes of
//! [`everything`](super::everything). The callers decide when to inject each fault.

use std::{path::PathBuf, sync::Arc, time::Duration};

use duractor_journal::{NodeId, ShardId};
use duractor_testkit::{
    __private::machines::LOG,
    disk::{Fault, Op, Rule, SimDisk},
    env::SimEnv,
    network::{SimNetwork, Stop},
    rng::Rng,
};
use futures_util::future::BoxFuture;
use tokio::{sync::Notify, time::sleep};

use crate::scenarios::frames::frames;

/// The dimensions of a cluster.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Size {
    /// Number of nodes. Their ids start at 1.
    pub(crate) nodes: u32,
    pub(crate) shards: u16,
    /// Maximum election timeout.
    pub(crate) election_ms: u64,
}

/// A cluster into which faults can be injected.
pub(crate) trait Nodes: Send + Sync + 'static {
    fn size(&self) -> Size;

    fn net(&self) -> &SimNetwork;

    /// Returns a node's simulated environment, with its current disk.
    fn sim(&self, id: NodeId) -> Arc<SimEnv>;

    /// Returns whether a node's process is running.
    fn is_up(&self, id: NodeId) -> bool;

    /// Returns a node that believes that it leads the shard.
    fn leader(&self, shard: ShardId) -> Option<NodeId>;

    /// Returns whether fault injection has ended.
    fn is_ending(&self) -> bool;

    /// Records a step. The mark always goes into the trace hash; the text is printed only when
    /// tracing.
    fn log_step(&self, mark: u64, text: impl FnOnce() -> String);

    /// Starts a node's process unless it is running.
    fn start(self: &Arc<Self>, id: NodeId) -> BoxFuture<'static, ()>;

    /// Stops a node's process if it is running. May be called from any context.
    fn stop(&self, id: NodeId, how: Stop);
}

pub(crate) fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn all<N: Nodes>(world: &Arc<N>) -> Vec<NodeId> {
    (1..=world.size().nodes).map(NodeId).collect()
}

pub(crate) fn any<N: Nodes>(world: &Arc<N>, rng: &mut Rng) -> NodeId {
    NodeId(1 + rng.below(u64::from(world.size().nodes)) as u32)
}

pub(crate) fn two<N: Nodes>(world: &Arc<N>, rng: &mut Rng) -> (NodeId, NodeId) {
    let nodes = u64::from(world.size().nodes);
    let (one, step) = (rng.below(nodes), 1 + rng.below(nodes - 1));
    (NodeId(1 + one as u32), NodeId(1 + ((one + step) % nodes) as u32))
}

/// Returns the presumed leader of a random shard, or else a random node.
pub(crate) fn leader<N: Nodes>(world: &Arc<N>, rng: &mut Rng) -> NodeId {
    let shard = ShardId(rng.below(u64::from(world.size().shards)) as u16);
    world.leader(shard).unwrap_or_else(|| any(world, rng))
}

/// Returns a random downtime, log-distributed so that a few milliseconds are as likely as a few
/// hundred.
pub(crate) fn downtime_ms(rng: &mut Rng) -> u64 {
    let most = 1 << rng.below(11);
    1 + rng.below(most)
}

// ----- processes

/// Stops a node's process and restarts it after `downtime_ms`.
pub(crate) fn down<N: Nodes>(world: &Arc<N>, node: NodeId, how: Stop, downtime_ms: u64) {
    if world.is_up(node) {
        world.stop(node, how);
    }
    let world = world.clone();
    tokio::spawn(async move {
        sleep(ms(downtime_ms)).await;
        world.start(node).await;
    });
}

/// Cuts power to all nodes, or to all except `but`.
pub(crate) fn crash_many<N: Nodes>(world: &Arc<N>, but: NodeId, rng: &mut Rng) {
    let every = rng.chance(0.5);
    for id in all(world).into_iter().filter(|id| every || *id != but) {
        down(world, id, Stop::Crashed, 1 + rng.below(100));
    }
}

/// Cuts power to all nodes and restores it shortly afterwards. Called when an acknowledgement is
/// received.
pub(crate) fn crash_at_ack<N: Nodes>(world: &Arc<N>, mut rng: Rng) {
    world.log_step(52, || "all nodes lose power right after an acknowledgement".into());
    for id in all(world) {
        down(world, id, Stop::Crashed, 1 + rng.below(40));
    }
}

/// Repeatedly restarts a node and stops it soon after, including during recovery.
pub(crate) fn crash_loop<N: Nodes>(world: &Arc<N>, node: NodeId, mut rng: Rng) {
    let world = world.clone();
    tokio::spawn(async move {
        world.stop(node, Stop::Crashed);
        sleep(ms(rng.below(800))).await;
        // The node always ends up running.
        for _ in 0..2 + rng.below(4) {
            world.start(node).await;
            let within = if rng.chance(0.5) { 15 } else { 200 };
            sleep(ms(rng.below(within))).await;
            if world.is_ending() {
                break;
            }
            world.stop(node, if rng.chance(0.7) { Stop::Crashed } else { Stop::Killed });
            sleep(ms(1 + rng.below(20))).await;
        }
        world.start(node).await;
    });
}

/// Tries to make a voter vote twice in one term: it responds to one candidate, loses power right
/// afterwards, and is then asked by another. The candidates are partitioned from each other.
pub(crate) async fn two_votes<N: Nodes>(world: &Arc<N>, rng: &mut Rng) {
    let voter = leader(world, rng);
    let others: Vec<_> = all(world).into_iter().filter(|id| *id != voter).collect();
    let pairs = others.iter().flat_map(|a| others.iter().map(|b| (*a, *b)));
    let wait = world.size().election_ms;
    cut_for(world, pairs.filter(|(a, b)| a != b).collect(), 4 * wait);
    world.stop(voter, Stop::Crashed);
    sleep(ms(wait / 2 + rng.below(2 * wait))).await;
    let voted = Arc::new(Notify::new());
    let (notify, power) = (voted.clone(), Arc::downgrade(world));
    world.start(voter).await;
    if world.is_ending() {
        return;
    }
    world.net().after_control(voter, 1 + rng.below(6), move || {
        if let Some(world) = power.upgrade() {
            world.stop(voter, Stop::Crashed);
        }
        notify.notify_one();
    });
    tokio::select! {
        biased;
        () = voted.notified() => {}
        () = sleep(ms(2 * wait)) => {
            if world.is_ending() {
                return;
            }
            world.stop(voter, Stop::Crashed);
        }
    }
    // Delay the candidate that got the vote, so that the other one asks first.
    if let Some(first) = rng.pick(&others)
        && !world.is_ending()
    {
        cut_for(world, vec![(*first, voter), (voter, *first)], rng.below(wait));
    }
    sleep(ms(1 + rng.below(5))).await;
    world.start(voter).await;
}

// ----- links

/// Cuts one direction of a link, both directions, or all links of a node in one or both directions.
pub(crate) fn cut<N: Nodes>(world: &Arc<N>, rng: &mut Rng) {
    let (one, other) = two(world, rng);
    let one = if rng.chance(0.4) { leader(world, rng) } else { one };
    let others = all(world).into_iter().filter(|id| *id != one);
    let links: Vec<(NodeId, NodeId)> = match rng.below(6) {
        0 => vec![(one, other)],
        1 => vec![(one, other), (other, one)],
        2 => others.map(|id| (one, id)).collect(),
        3 => others.map(|id| (id, one)).collect(),
        _ => others.flat_map(|id| [(one, id), (id, one)]).collect(),
    };
    let links: Vec<_> = links.into_iter().filter(|(from, to)| from != to).collect();
    cut_for(world, links, 20 + downtime_ms(rng));
}

fn cut_for<N: Nodes>(world: &Arc<N>, links: Vec<(NodeId, NodeId)>, for_ms: u64) {
    let text = || links.iter().map(|(a, b)| format!("{a}>{b}")).collect::<Vec<_>>().join(" ");
    world.log_step(53, || format!("cut for {for_ms} ms: {}", text()));
    links.iter().for_each(|(from, to)| world.net().cut(*from, *to));
    let world = world.clone();
    tokio::spawn(async move {
        sleep(ms(for_ms)).await;
        // Once the faults have been healed, the links may belong to a later partition.
        if !world.is_ending() {
            links.iter().for_each(|(from, to)| world.net().restore_link(*from, *to));
        }
    });
}

/// Isolates a leader during its lease and restarts the other nodes, so that they forget having
/// granted it.
pub(crate) fn leader_alone<N: Nodes>(world: &Arc<N>, rng: &mut Rng) {
    let alone = leader(world, rng);
    let others: Vec<_> = all(world).into_iter().filter(|id| *id != alone).collect();
    let links = others.iter().flat_map(|id| [(alone, *id), (*id, alone)]).collect();
    // A restarted node waits for a lease and then an election timeout before it stands.
    cut_for(world, links, 2 * world.size().election_ms + downtime_ms(rng));
    for id in others {
        down(world, id, Stop::Crashed, 1 + rng.below(10));
    }
}

/// Breaks one session, or all sessions of a leader. That leader is also isolated, so it keeps
/// running without learning of it.
pub(crate) fn break_sessions<N: Nodes>(world: &Arc<N>, rng: &mut Rng) {
    if rng.chance(0.5) {
        let (from, to) = two(world, rng);
        return world.net().break_session(from, to);
    }
    let alone = leader(world, rng);
    let others: Vec<_> = all(world).into_iter().filter(|id| *id != alone).collect();
    let links = others.iter().flat_map(|id| [(alone, *id), (*id, alone)]).collect();
    cut_for(world, links, world.size().election_ms + downtime_ms(rng));
    others.into_iter().for_each(|id| world.net().break_session(id, alone));
}

// ----- disks

/// Slows a node's disk for a while. Each sync may wait for up to 100 ms.
pub(crate) fn stall<N: Nodes>(world: &Arc<N>, node: NodeId, mut rng: Rng) {
    let world = world.clone();
    tokio::spawn(async move {
        for _ in (0..5 + rng.below(20)).take_while(|_| !world.is_ending()) {
            world.sim(node).stall(ms(rng.below(100)));
            sleep(ms(rng.below(150))).await;
        }
    });
}

/// Makes an upcoming sync of a node's log fail, which stops the log permanently. The simulation
/// then restarts the node.
pub(crate) fn fail_sync<N: Nodes>(world: &Arc<N>, node: NodeId, rng: &mut Rng) {
    let fault = if rng.chance(0.5) { Fault::MarkClean } else { Fault::DropPages };
    let rule = Rule::on(Op::Sync, fault).file(LOG).nth(1 + rng.below(5));
    world.sim(node).disk().inject(rule);
}

/// Flips a bit in the durable part of a node's log, before its tail. The corruption must be
/// detected no later than when the data is read.
///
/// Returns `false` if nothing is durable yet. Otherwise, the caller must replace the disk, whether
/// or not the corruption was detected.
pub(crate) async fn corrupt_log<N: Nodes>(world: &Arc<N>, node: NodeId, rng: &mut Rng) -> bool {
    let sim = world.sim(node);
    let Some((path, at)) = durable_byte(sim.disk(), rng) else { return false };
    world.log_step(63, || format!("node {node}: corrupting byte {at} of {}", path.display()));
    sim.disk().flip_bit(&path, at as u64, rng.below(8) as u32);
    if rng.chance(0.5) {
        sleep(ms(rng.below(300))).await;
    }
    world.stop(node, if rng.chance(0.5) { Stop::Crashed } else { Stop::Killed });
    sleep(ms(rng.below(30))).await;
    world.start(node).await;
    if world.is_up(node) {
        sleep(ms(rng.below(600))).await;
    }
    true
}

/// Picks a random byte of a log file that precedes the last group commit of the newest segment.
fn durable_byte(disk: &SimDisk, rng: &mut Rng) -> Option<(PathBuf, usize)> {
    let files = disk.files();
    let of = |ending: &str| {
        let of = files.iter().map(|(path, _)| path).filter(|path| path.starts_with(LOG));
        of.filter(|path| path.extension().is_some_and(|e| e == ending)).cloned().collect::<Vec<_>>()
    };
    let (live, sealed) = (of("log"), of("sealed"));
    // Find the newest non-empty segment. Later ones are only preallocated.
    let newest = live.iter().rev().find_map(|path| {
        let frames = frames(&disk.peek(path)?);
        Some((path.clone(), frames.last()?.flush))
    });
    let (path, end) = match newest {
        Some((path, end)) if sealed.is_empty() || rng.chance(0.8) => (path, end),
        _ => {
            let path = rng.pick(&sealed)?.clone();
            let end = disk.peek(&path)?.len();
            (path, end)
        }
    };
    let begin = 64;
    (end > begin).then(|| (path, begin + rng.index(end - begin)))
}
