//! `rebalance`: a node joins and receives shards while entities handle commands.

use super::{
    start::{cluster_row, setup, start_with},
    whole::{Callers, NODES, Observations, Order, ask, start_callers, stop},
};
use crate::{cli::Rebalance, prelude::*};

/// Timeout for the cluster to become balanced.
const BALANCE_TIMEOUT: Duration = Duration::from_secs(600);
/// Polling interval.
const TICK: Duration = Duration::from_millis(100);

pub(crate) async fn run(run: &Run, args: &Rebalance) -> Result {
    let dir = run.new_dir()?;
    let probe = run.probes(args.event_bytes, 3).await?;
    let mut setup = setup(&dir, NODES + 1, &args.groups)?;
    (setup.spare, setup.whole) = (1, Some(Vec::new()));
    let cluster = start_with(run, setup).await?;
    let load = Callers {
        name: String::new(),
        callers: args.callers,
        entities: args.entities,
        event_bytes: args.event_bytes,
        deadline_ms: 5_000,
    };
    start_callers(&cluster, load).await?;
    let bar = run.progress("rebalance: writing events", Some(args.events as u64));
    let mut seen = Observations::default();
    while seen.replies() < args.events as u64 {
        sleep(TICK).await;
        seen.collect(&cluster).await?;
        bar.set_position(seen.replies());
    }
    bar.finish_and_clear();
    let stored = seen.replies();
    balanced(&cluster, &mut seen).await?;
    let before = rate(&cluster, Duration::from_secs_f64(args.seconds)).await?;

    let bar = run.progress("rebalance: adding the node", None);
    let mut moving = Observations::default();
    let began = Instant::now();
    cluster.restart(NODES + 1).await?;
    joined(&cluster).await?;
    balanced(&cluster, &mut moving).await?;
    let took = began.elapsed();
    let meanwhile = moving.replies() as f64 / took.as_secs_f64();
    bar.finish_and_clear();
    let after = rate(&cluster, Duration::from_secs_f64(args.seconds)).await?;
    let groups = cluster.status(NODES + 1).await?;
    let led = groups.iter().filter(|group| group.leads).count();
    stop(&cluster).await?;
    std::fs::remove_dir_all(&dir)?;

    let row = cluster_row("rebalance", format!("{NODES} to {}", NODES + 1), &args.groups)
        .with("callers", NODES as usize * args.callers)
        .with("events", stored)
        .number("rebalance_s", took.as_secs_f64())
        .with("led_by_new", led)
        .number("before_per_s", before)
        .number("meanwhile_per_s", meanwhile)
        .number("after_per_s", after)
        .number("kept", meanwhile / before)
        .number("worst_ms", moving.worst_us as f64 / 1e3)
        .with("errors", moving.errors);
    run.print(moving.add_error(row), meanwhile, probe)
}

/// Measures events per second over `time`.
async fn rate(cluster: &Cluster, time: Duration) -> Result<f64> {
    Observations::default().collect(cluster).await?;
    let began = Instant::now();
    sleep(time).await;
    let mut seen = Observations::default();
    seen.collect(cluster).await?;
    Ok(seen.replies() as f64 / began.elapsed().as_secs_f64())
}

/// Waits until no moves are pending, accumulating the callers' observations in `seen`.
async fn balanced(cluster: &Cluster, seen: &mut Observations) -> Result {
    let end = Instant::now() + BALANCE_TIMEOUT;
    while ask::<usize>(cluster, 1, &Order::Unbalanced).await? > 0 {
        if Instant::now() > end {
            return Err("timed out waiting for the cluster to balance".into());
        }
        sleep(TICK).await;
        seen.collect(cluster).await?;
    }
    seen.collect(cluster).await
}

/// Waits until the new node has a replica. Before that, the plan may be empty because the node is
/// not known yet.
async fn joined(cluster: &Arc<Cluster>) -> Result {
    let (end, new) = (Instant::now() + BALANCE_TIMEOUT, NODES + 1);
    loop {
        let groups = cluster.status(1).await?;
        let of_new = |member: &duractor_journal::Member| member.node.0 == new;
        if groups.iter().any(|group| group.voters.iter().any(of_new)) {
            return Ok(());
        }
        if Instant::now() > end {
            return Err(format!("timed out waiting for node {new} to get a shard").into());
        }
        sleep(TICK).await;
    }
}
