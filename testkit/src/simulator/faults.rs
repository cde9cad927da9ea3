//! What goes wrong with nodes, be they journals alone, as here, or whole ones, as in
//! [`nodes`](crate::nodes). When it does is for others to say.

use std::{path::PathBuf, sync::Arc, time::Duration};

use duractor_journal::{NodeId, ShardId};
use futures_util::future::BoxFuture;
use tokio::{sync::Notify, time::sleep};

use super::network::{SimNetwork, Stop};
use crate::simulator::{
    disk::{Fault, Op, Rule, SimDisk},
    env::SimEnv,
    frames::frames,
    rng::Rng,
};

/// Where each node has its log.
pub(crate) const LOG: &str = "/data/log";

/// How much there is.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Size {
    /// Numbered from 1.
    pub(crate) nodes: u32,
    pub(crate) shards: u16,
    /// How long a group may be without a leader until somebody wants to be it.
    pub(crate) election_ms: u64,
}

/// Nodes that things go wrong with.
pub(crate) trait Nodes: Send + Sync + 'static {
    fn size(&self) -> Size;

    fn net(&self) -> &SimNetwork;

    /// The seams of a node, with the disk that it has now.
    fn sim(&self, id: NodeId) -> Arc<SimEnv>;

    /// Whether there is a process on a node.
    fn is_up(&self, id: NodeId) -> bool;

    /// A node that takes itself for the shard's leader.
    fn leader(&self, shard: ShardId) -> Option<NodeId>;

    /// Whether nothing is to go wrong any more.
    fn is_ending(&self) -> bool;

    /// Notes what is done: the mark always, the text when asked for.
    fn say(&self, mark: u64, text: impl FnOnce() -> String);

    /// Starts a process on a node where there is none.
    fn start(self: &Arc<Self>, id: NodeId) -> BoxFuture<'static, ()>;

    /// Ends a node's process, if there is one. Called from anywhere.
    fn stop(&self, id: NodeId, how: Stop);
}

fn ms(ms: u64) -> Duration {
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

/// Whoever takes itself for the leader of some shard, or any.
pub(crate) fn leader<N: Nodes>(world: &Arc<N>, rng: &mut Rng) -> NodeId {
    let shard = ShardId(rng.below(u64::from(world.size().shards)) as u16);
    world.leader(shard).unwrap_or_else(|| any(world, rng))
}

/// How long a node is away: as often some milliseconds as some hundred.
pub(crate) fn away_ms(rng: &mut Rng) -> u64 {
    let most = 1 << rng.below(11);
    1 + rng.below(most)
}

// ----- processes

/// A node's process ends, and the next one begins so much later.
pub(crate) fn down<N: Nodes>(world: &Arc<N>, node: NodeId, how: Stop, away_ms: u64) {
    if world.is_up(node) {
        world.stop(node, how);
    }
    let world = world.clone();
    tokio::spawn(async move {
        sleep(ms(away_ms)).await;
        world.start(node).await;
    });
}

/// All nodes lose power, or all but one.
pub(crate) fn crash_many<N: Nodes>(world: &Arc<N>, but: NodeId, rng: &mut Rng) {
    let every = rng.chance(0.5);
    for id in all(world).into_iter().filter(|id| every || *id != but) {
        down(world, id, Stop::Crashed, 1 + rng.below(100));
    }
}

/// Power fails everywhere, and comes back at once or soon. Called where an acknowledgement is heard.
pub(crate) fn crash_at_ack<N: Nodes>(world: &Arc<N>, mut rng: Rng) {
    world.say(52, || "power fails everywhere, right after an acknowledgement".into());
    for id in all(world) {
        down(world, id, Stop::Crashed, 1 + rng.below(40));
    }
}

/// A node comes back, and ends soon after, several times: also while it recovers.
pub(crate) fn crash_loop<N: Nodes>(world: &Arc<N>, node: NodeId, mut rng: Rng) {
    let world = world.clone();
    tokio::spawn(async move {
        world.stop(node, Stop::Crashed);
        sleep(ms(rng.below(800))).await;
        // Whatever happens, it is up in the end.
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

/// A voter is asked by one candidate, loses power right after its answer left, and is asked by
/// another candidate of the same term. The candidates cannot hear each other.
pub(crate) async fn two_votes<N: Nodes>(world: &Arc<N>, rng: &mut Rng) {
    let voter = leader(world, rng);
    let others: Vec<_> = all(world).into_iter().filter(|id| *id != voter).collect();
    let pairs = others.iter().flat_map(|a| others.iter().map(|b| (*a, *b)));
    let wait = world.size().election_ms;
    cut_for(world, pairs.filter(|(a, b)| a != b).collect(), 4 * wait);
    world.stop(voter, Stop::Crashed);
    sleep(ms(wait / 2 + rng.below(2 * wait))).await;
    let voted = Arc::new(Notify::new());
    let (told, power) = (voted.clone(), Arc::downgrade(world));
    world.start(voter).await;
    if world.is_ending() {
        return;
    }
    world.net().after_control(voter, 1 + rng.below(6), move || {
        if let Some(world) = power.upgrade() {
            world.stop(voter, Stop::Crashed);
        }
        told.notify_one();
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
    // Whoever was promised the vote is heard late, so that the other asks first.
    if let Some(first) = rng.pick(&others)
        && !world.is_ending()
    {
        cut_for(world, vec![(*first, voter), (voter, *first)], rng.below(wait));
    }
    sleep(ms(1 + rng.below(5))).await;
    world.start(voter).await;
}

// ----- lines

/// Cuts lines: one, both directions of a pair, or all of a node, which may go one way only.
pub(crate) fn cut<N: Nodes>(world: &Arc<N>, rng: &mut Rng) {
    let (one, other) = two(world, rng);
    let one = if rng.chance(0.4) { leader(world, rng) } else { one };
    let others = all(world).into_iter().filter(|id| *id != one);
    let lines: Vec<(NodeId, NodeId)> = match rng.below(6) {
        0 => vec![(one, other)],
        1 => vec![(one, other), (other, one)],
        2 => others.map(|id| (one, id)).collect(),
        3 => others.map(|id| (id, one)).collect(),
        _ => others.flat_map(|id| [(one, id), (id, one)]).collect(),
    };
    let lines: Vec<_> = lines.into_iter().filter(|(from, to)| from != to).collect();
    cut_for(world, lines, 20 + away_ms(rng));
}

fn cut_for<N: Nodes>(world: &Arc<N>, lines: Vec<(NodeId, NodeId)>, for_ms: u64) {
    let text = || lines.iter().map(|(a, b)| format!("{a}>{b}")).collect::<Vec<_>>().join(" ");
    world.say(53, || format!("cut for {for_ms} ms: {}", text()));
    lines.iter().for_each(|(from, to)| world.net().cut(*from, *to));
    let world = world.clone();
    tokio::spawn(async move {
        sleep(ms(for_ms)).await;
        lines.iter().for_each(|(from, to)| world.net().mend(*from, *to));
    });
}

/// A leader is cut off while its lease runs, and those on whose word it runs forget that they gave it.
pub(crate) fn leader_alone<N: Nodes>(world: &Arc<N>, rng: &mut Rng) {
    let alone = leader(world, rng);
    let others: Vec<_> = all(world).into_iter().filter(|id| *id != alone).collect();
    let lines = others.iter().flat_map(|id| [(alone, *id), (*id, alone)]).collect();
    cut_for(world, lines, world.size().election_ms + away_ms(rng));
    for id in others {
        down(world, id, Stop::Crashed, 1 + rng.below(10));
    }
}

// ----- disks

/// A slow disk for a while: each of its syncs may have to wait up to a tenth of a second.
pub(crate) fn stall<N: Nodes>(world: &Arc<N>, node: NodeId, mut rng: Rng) {
    let world = world.clone();
    tokio::spawn(async move {
        for _ in 0..5 + rng.below(20) {
            world.sim(node).stall(ms(rng.below(100)));
            sleep(ms(rng.below(150))).await;
        }
    });
}

/// A sync of a node's log fails soon, and the log stops for good. Whoever runs the node restarts it.
pub(crate) fn fail_sync<N: Nodes>(world: &Arc<N>, node: NodeId, rng: &mut Rng) {
    let fault = if rng.chance(0.5) { Fault::MarkClean } else { Fault::DropPages };
    let rule = Rule::on(Op::Sync, fault).file(LOG).nth(1 + rng.below(5));
    world.sim(node).disk().inject(rule);
}

/// Bits flip in a node's log, in what is durable and not at its end. It must be noticed, at the
/// latest when they are read. False where nothing is durable yet; else the disk is to be replaced,
/// whether it was noticed or not.
pub(crate) async fn rot<N: Nodes>(world: &Arc<N>, node: NodeId, rng: &mut Rng) -> bool {
    let sim = world.sim(node);
    let Some((path, at)) = durable_byte(sim.disk(), rng) else { return false };
    world.say(63, || format!("node {node}: byte {at} of {} rots", path.display()));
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

/// A byte of a log file before the last group commit of the newest segment.
fn durable_byte(disk: &SimDisk, rng: &mut Rng) -> Option<(PathBuf, usize)> {
    let files = disk.files();
    let of = |ending: &str| {
        let of = files.iter().map(|(path, _)| path).filter(|path| path.starts_with(LOG));
        of.filter(|path| path.extension().is_some_and(|e| e == ending)).cloned().collect::<Vec<_>>()
    };
    let (live, sealed) = (of("log"), of("sealed"));
    // The newest segment that anything is in; later ones are made ahead of need.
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
