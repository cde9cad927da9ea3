//! `rebalance`: a node joins and receives shards while entities handle commands.

use std::{sync::Arc, time::Duration};

use duractor_testkit::process::Cluster;
use tokio::time::{Instant, sleep};

use super::{
    start::{setup, start_with},
    whole::{Callers, Observations, Order, ask},
};
use crate::{
    cli::Rebalance,
    report::Row,
    run::{Failure, Run},
};

/// Initial number of nodes.
const NODES: u32 = 3;
/// Timeout for the cluster to become balanced.
const BALANCE_TIMEOUT: Duration = Duration::from_secs(600);
/// Polling interval.
const TICK: Duration = Duration::from_millis(100);

pub(crate) async fn run(run: &Run, args: &Rebalance) -> Result<(), Failure> {
    let dir = run.new_dir()?;
    let probe = run.probes(args.event_bytes, 3).await?;
    let mut setup = setup(&dir, NODES + 1, &args.groups)?;
    (setup.spare, setup.whole) = (1, Some(Vec::new()));
    let cluster = start_with(run, setup).await?;
    for node in 1..=NODES {
        let load = Callers {
            name: node.to_string(),
            callers: args.callers,
            entities: args.entities,
            event_bytes: args.event_bytes,
            deadline_ms: 5_000,
        };
        ask::<Observations>(&cluster, node, &Order::Start(load)).await?;
    }
    let bar = run.progress("rebalance: writing events", Some(args.events as u64));
    let mut seen = Seen::default();
    while seen.events < args.events as u64 {
        sleep(TICK).await;
        seen.collect_observations(&cluster).await?;
        bar.set_position(seen.events);
    }
    bar.finish_and_clear();
    let stored = seen.events;
    balanced(&cluster, &mut seen).await?;
    let before = seen.rate(&cluster, Duration::from_secs_f64(args.seconds)).await?;

    let bar = run.progress("rebalance: adding the node", None);
    let mut moving = Seen::default();
    let began = Instant::now();
    cluster.restart(NODES + 1).await?;
    joined(&cluster).await?;
    balanced(&cluster, &mut moving).await?;
    let took = began.elapsed();
    let meanwhile = moving.events as f64 / took.as_secs_f64();
    bar.finish_and_clear();
    let after = seen.rate(&cluster, Duration::from_secs_f64(args.seconds)).await?;
    let groups = cluster.status(NODES + 1).await?;
    let led = groups.iter().filter(|group| group.leads).count();
    for node in 1..=NODES {
        ask::<Observations>(&cluster, node, &Order::Stop).await?;
    }
    cluster.shutdown().await?;
    std::fs::remove_dir_all(&dir)?;

    let row = Row::new("rebalance")
        .with("nodes", format!("{NODES} to {}", NODES + 1))
        .with("shards", args.groups.shards)
        .with("tls", !args.groups.insecure)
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
    let row = match moving.error {
        Some(error) => row.with("error", error),
        None => row,
    };
    run.print(row, meanwhile, probe)?;
    Ok(())
}

/// Accumulated observations of all nodes' callers.
#[derive(Default)]
struct Seen {
    events: u64,
    worst_us: u64,
    errors: u64,
    error: Option<String>,
}

impl Seen {
    async fn collect_observations(&mut self, cluster: &Cluster) -> Result<(), Failure> {
        for node in 1..=NODES {
            let saw: Observations = ask(cluster, node, &Order::Look).await?;
            self.events += saw.responds.values().map(|times| times.len() as u64).sum::<u64>();
            self.worst_us = self.worst_us.max(saw.worst_us);
            self.errors += saw.errors;
            self.error = self.error.take().or(saw.error);
        }
        Ok(())
    }

    /// Measures events per second over `time`.
    async fn rate(&mut self, cluster: &Cluster, time: Duration) -> Result<f64, Failure> {
        self.collect_observations(cluster).await?;
        let (began, events) = (Instant::now(), self.events);
        sleep(time).await;
        self.collect_observations(cluster).await?;
        Ok((self.events - events) as f64 / began.elapsed().as_secs_f64())
    }
}

/// Waits until no moves are pending, accumulating the callers' observations in `seen`.
async fn balanced(cluster: &Cluster, seen: &mut Seen) -> Result<(), Failure> {
    let end = Instant::now() + BALANCE_TIMEOUT;
    while ask::<usize>(cluster, 1, &Order::Unbalanced).await? > 0 {
        if Instant::now() > end {
            return Err("timed out waiting for the cluster to balance".into());
        }
        sleep(TICK).await;
        seen.collect_observations(cluster).await?;
    }
    seen.collect_observations(cluster).await
}

/// Waits until the new node has a replica. Before that, the plan may be empty because the node is
/// not known yet.
async fn joined(cluster: &Arc<Cluster>) -> Result<(), Failure> {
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
