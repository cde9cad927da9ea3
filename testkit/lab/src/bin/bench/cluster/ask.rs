//! `ask --nodes 3`: commands to local and remote entities.

use super::{
    node::Order,
    start::{LEADER, ask, cpu_seconds, start_gathered},
};
use crate::{ask::Load, prelude::*};

/// The node whose callers are remote from the entities.
pub(super) const OTHER: u32 = 2;
/// Timeout for starting a node and activating the entities.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Size of the event that a persisting command writes.
const EVENT_BYTES: usize = 256;

pub(crate) async fn run(run: &Run, args: &Ask) -> Result {
    let (nodes, groups) = (args.cluster.nodes, &args.cluster.groups);
    for &callers in &args.callers {
        let dir = run.new_dir()?;
        let cluster = start_hosts(run, &dir, (nodes, groups), callers).await?;
        for (persist, what) in [(false, "read"), (true, "persist")] {
            for (node, at) in [(LEADER, "owner"), (OTHER, "other")] {
                let before = run.probes(EVENT_BYTES, nodes).await?;
                let bytes = persist.then_some(EVENT_BYTES);
                let (entities, seconds) = (args.entities, args.seconds);
                let load = Load { callers, entities, seconds, bytes };
                let cpu = cpu_seconds(&cluster)?;
                let calls = measure(run, &cluster, node, &load).await?;
                let cpu = cpu_seconds(&cluster)? - cpu;
                let probe = before.and(run.probes(EVENT_BYTES, nodes).await?);
                let asks_per_s = calls.count as f64 / seconds;
                let row = Row::new("ask")
                    .with("nodes", nodes)
                    .with("tls", !groups.insecure)
                    .with("callers", callers)
                    .with("entities", entities)
                    .with("what", what)
                    .with("at", at)
                    .number("asks_per_s", asks_per_s)
                    .number("p50_us", calls.p50_us)
                    .number("p99_us", calls.p99_us)
                    .number("cpu_us", cpu * 1e6 / calls.count.max(1) as f64);
                run.print(row, asks_per_s, probe)?;
            }
        }
        cluster.shutdown().await?;
        std::fs::remove_dir_all(&dir)?;
    }
    Ok(())
}

/// Starts a cluster whose entities all run on [`LEADER`].
pub(super) async fn start_hosts(
    run: &Run,
    dir: &Path,
    (nodes, groups): (u32, &GroupArgs),
    callers: usize,
) -> Result<Arc<Cluster>> {
    let cluster = start_gathered(run, dir, nodes, groups).await?;
    for node in 1..=nodes {
        ask::<()>(&cluster, node, &Order::Host { callers }, READY_TIMEOUT).await?;
    }
    Ok(cluster)
}

/// Runs a load's callers on one node.
pub(super) async fn measure(
    run: &Run,
    cluster: &Cluster,
    node: u32,
    load: &Load,
) -> Result<Summary> {
    let (time, order) = (Duration::from_secs_f64(load.seconds), Order::Ask(load.clone()));
    let work = ask::<Summary>(cluster, node, &order, time + READY_TIMEOUT);
    run.timed(&format!("{} callers on node {node}", load.callers), time, work).await
}
