//! Starting a cluster from the parent process, and requests shared by all benchmarks.

use duractor_lab::process::{Setup, control::CallError};

use crate::prelude::*;

/// Timeout for moving all leaderships to one node.
const GATHER_TIMEOUT: Duration = Duration::from_secs(60);

/// The node that leads all groups, in benchmarks that use a single leader.
pub(crate) const LEADER: u32 = 1;

/// The default heartbeat interval with much longer election timeouts. A measurement on [`LEADER`]
/// is lost if a disk or machine stall triggers an election, and stalls can exceed one second on a
/// busy machine with a slow disk.
const STEADY_MS: [u64; 3] = [50, 4_000, 6_000];

/// Starts a cluster in `dir`.
pub(crate) async fn start(
    run: &Run,
    dir: &Path,
    nodes: u32,
    groups: &GroupArgs,
) -> Result<Arc<Cluster>> {
    start_with(run, setup(dir, nodes, groups)?).await
}

/// Starts a cluster and makes [`LEADER`] the leader of all groups.
pub(crate) async fn start_gathered(
    run: &Run,
    dir: &Path,
    nodes: u32,
    groups: &GroupArgs,
) -> Result<Arc<Cluster>> {
    let mut setup = setup(dir, nodes, groups)?;
    setup.timing = (!groups.default_timing).then_some(STEADY_MS);
    let cluster = start_with(run, setup).await?;
    cluster.gather(LEADER, GATHER_TIMEOUT).await?;
    Ok(cluster)
}

/// Builds a cluster's setup from the arguments.
pub(crate) fn setup(dir: &Path, nodes: u32, groups: &GroupArgs) -> Result<Setup> {
    let mut setup = Setup::new(dir)?;
    (setup.nodes, setup.shards, setup.secure) = (nodes, groups.shards, !groups.insecure);
    Ok(setup)
}

/// Starts a cluster with the given setup.
pub(crate) async fn start_with(run: &Run, setup: Setup) -> Result<Arc<Cluster>> {
    run.busy("starting the nodes", Cluster::start(setup)).await
}

/// Sends a request to a node and waits for the response.
pub(crate) async fn ask<T: DeserializeOwned>(
    cluster: &Cluster,
    node: u32,
    order: &impl Serialize,
    longest: Duration,
) -> Result<T> {
    let request = Request::Own(serde_json::to_value(order)?);
    let response = async { cluster.running(node)?.call(&request, longest).await };
    response.await.map_err(|error: CallError| format!("node {node}: {error}").into())
}

/// Returns the total CPU time of all nodes, in seconds.
pub(crate) fn cpu_seconds(cluster: &Cluster) -> Result<f64> {
    let times = cluster.pids().into_iter().map(system::cpu_seconds_of);
    Ok(times.sum::<Result<f64, _>>()?)
}

/// Returns the shards that a node leads.
pub(crate) async fn groups_of(cluster: &Cluster, node: u32) -> Result<Vec<u16>> {
    let groups = cluster.status(node).await?.into_iter().zip(0..);
    Ok(groups.filter(|(group, _)| group.leads).map(|(_, shard)| shard).collect())
}

/// Starts a result with the fields that describe its cluster.
pub(crate) fn cluster_row(bench: &str, nodes: impl Into<Value>, groups: &GroupArgs) -> Row {
    Row::new(bench).with("nodes", nodes).with("shards", groups.shards).with("tls", !groups.insecure)
}
