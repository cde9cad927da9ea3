//! `handoff`: shards move between nodes while their entities handle commands.

use super::{
    start::{cluster_row, groups_of, setup, start_with},
    whole::{Callers, Observations, now_us, start_callers, stop},
};
use crate::{cli::Handoff, prelude::*};

/// Timeout for a handoff and for requests to a node.
const LIMIT: Duration = Duration::from_secs(30);
/// Duration of load before and after a node's handoffs, so that every gap is bounded by replies.
const QUIET: Duration = Duration::from_millis(500);
/// Number of baseline samples without handoffs, each twice as long as `QUIET`. A disk that stalls
/// does so every few seconds.
const BASELINE_SAMPLES: usize = 15;
/// Time after a handoff in which commands may still be on their way to the new owner, in
/// microseconds.
const AFTER_US: u64 = 100_000;
/// A delay longer than any run, so that moved leaderships are not rebalanced.
const NEVER_MS: u64 = 3_600_000;

pub(crate) async fn run(run: &Run, args: &Handoff) -> Result {
    let dir = run.new_dir()?;
    let before = run.probes(args.event_bytes, 3).await?;
    let mut setup = setup(&dir, 3, &args.groups)?;
    setup.whole = Some(vec![("timing.settle_ms".into(), NEVER_MS.to_string())]);
    let cluster = start_with(run, setup).await?;
    let load = Callers {
        name: String::new(),
        callers: args.callers,
        entities: args.entities,
        event_bytes: args.event_bytes,
        deadline_ms: (args.deadline_s * 1e3) as u64,
    };
    start_callers(&cluster, load).await?;
    let bar = run.progress("handoff", Some(args.moves as u64));
    // Warm up, and discard those observations.
    sleep(2 * QUIET).await;
    Observations::default().collect(&cluster).await?;
    let quiet = baseline(&cluster, args.groups.shards).await?;
    let mut moves = Moves::default();
    while moves.gaps.len() < args.moves {
        for node in cluster.nodes() {
            let began = now_us();
            let moved = hand_off_all(&cluster, node).await?;
            sleep(QUIET).await;
            bar.inc(moved.len() as u64);
            moves.add(&cluster, &moved, began).await?;
        }
    }
    bar.finish_and_clear();
    stop(&cluster).await?;
    std::fs::remove_dir_all(&dir)?;
    let probe = before.and(run.probes(args.event_bytes, 3).await?);
    let asks_per_s = moves.seen.replies() as f64 / moves.seconds;
    let times = |gaps: &[u64]| gaps.iter().map(|us| Duration::from_micros(*us)).collect::<Vec<_>>();
    let row = cluster_row("handoff", 3, &args.groups)
        .with("callers", 3 * args.callers)
        .with("moves", moves.gaps.len());
    let longest = moves.gaps.iter().copied().max().unwrap_or(0).max(moves.seen.worst_us);
    let row = row
        .quantiles("gap_", &mut times(&moves.gaps), &[("p50", 0.5), ("p99", 0.99)])
        .number("worst_ms", longest as f64 / 1e3)
        .with("errors", moves.seen.errors)
        .quantiles("quiet_gap_", &mut times(&quiet.gaps), &[("p50", 0.5), ("p99", 0.99)])
        .number("quiet_worst_ms", quiet.seen.worst_us as f64 / 1e3)
        .number("asks_per_s", asks_per_s);
    run.print(moves.seen.add_error(row), asks_per_s, probe)
}

/// Accumulated results of all handoffs.
#[derive(Default)]
struct Moves {
    gaps: Vec<u64>,
    seen: Observations,
    seconds: f64,
}

impl Moves {
    /// Adds a round of handoffs, with the callers' observations since `began`.
    async fn add(&mut self, cluster: &Cluster, moved: &[Move], began: u64) -> Result {
        let mut saw = Observations::default();
        saw.collect(cluster).await?;
        let ended = now_us();
        saw.responds.values_mut().for_each(|times| times.sort_unstable());
        self.gaps.extend(moved.iter().map(|one| gap(&saw, one, ended)));
        self.seen.merge(saw);
        self.seconds += (ended - began) as f64 / 1e6;
        Ok(())
    }
}

/// Measures the baseline without handoffs, which reflects the load and any disk stalls.
async fn baseline(cluster: &Arc<Cluster>, shards: u16) -> Result<Moves> {
    let mut none = Moves::default();
    for _ in 0..BASELINE_SAMPLES {
        let began = now_us();
        sleep(QUIET).await;
        let at = now_us();
        sleep(QUIET).await;
        let all: Vec<_> = (0..shards).map(|shard| Move { shard, began: at, done: at }).collect();
        none.add(cluster, &all, began).await?;
    }
    Ok(none)
}

/// A handoff, from its request until the node reported completion.
struct Move {
    shard: u16,
    began: u64,
    done: u64,
}

/// Hands off all shards that a node leads, one by one, alternating between the other two nodes.
async fn hand_off_all(cluster: &Arc<Cluster>, node: u32) -> Result<Vec<Move>> {
    let led = groups_of(cluster, node).await?;
    let members: Vec<_> = cluster.members().into_iter().collect();
    let mut others = members.iter().filter(|member| member.node.0 != node).cycle();
    let mut moves = Vec::new();
    for shard in led {
        let to = *others.next().ok_or("the cluster has only one node")?;
        let began = now_us();
        cluster.running(node)?.call::<()>(&Request::Transfer { shard, to }, LIMIT).await?;
        moves.push(Move { shard, began, done: now_us() });
    }
    Ok(moves)
}

/// Returns the longest gap between replies, in microseconds, that overlaps a shard's handoff or the
/// period just after it. `responds` must be sorted and end at `ended`.
fn gap(saw: &Observations, one: &Move, ended: u64) -> u64 {
    let replies = saw.responds.get(&one.shard).map_or(&[][..], Vec::as_slice);
    let (before, after) = replies.split_at(replies.partition_point(|at| *at < one.began));
    let (mut last, mut longest) = (before.last().copied().unwrap_or(one.began), 0);
    for at in after.iter().copied().chain([ended]) {
        if last > one.done + AFTER_US {
            break;
        }
        longest = longest.max(at - last);
        last = at;
    }
    longest
}
