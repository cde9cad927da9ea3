//! The demo's servers, and the states of a cluster that it waits for.

use std::{env, time::Duration};

use duractor::Env;
use serde::Deserialize;
use serde_json::Value;

use super::Options;
use crate::{
    Result,
    cluster::{ADMIN_TOKEN, Cluster},
    process::poll,
};

/// The variable with the version that a node reports, and its values before and after a restart.
pub(super) const VERSION: &str = "DURACTOR_NODE_VERSION";
pub(super) const OLD: &str = "1.0.0";
pub(super) const NEW: &str = "2.0.0";
/// The schema of the events and snapshots, with `--journal-url`.
pub(super) const JOURNAL_SCHEMA: &str = "orders_demo_journal";
/// Timeout for the nodes to converge.
pub(super) const CONVERGE_TIMEOUT: Duration = Duration::from_secs(120);
/// Default log filter of the servers, overridden by `RUST_LOG`. It hides reports of killed nodes
/// and failed calls, which are expected here, but keeps that of an incomplete handoff.
const LOG: &str = "warn,duractor::cluster=error,duractor::cluster::controller::execute=warn,\
                   duractor::net::link::dialer=error,duractor::services::activity=error,\
                   openraft=off,ractor_cluster=off";
/// The sections of the configuration whose variables the nodes of a cluster inherit.
const TUNING: [&str; 5] = ["CLUSTER_", "LOG_", "RECOVERY_", "SCRUB_", "TIMING_"];

/// Prepares the servers that the options describe.
pub(super) fn prepare(options: &Options) -> Result<Cluster> {
    let (program, count) = (env::current_exe()?, usize::from(options.nodes));
    let mut nodes =
        if count == 1 { Cluster::standalone(&program)? } else { Cluster::new(&program, count)? };
    let entropy = Env::production().entropy;
    let token = format!("{:016x}{:016x}", entropy.next_u64(), entropy.next_u64());
    nodes.set(&[("RUST_LOG", LOG), (ADMIN_TOKEN, &token)], &[]);
    // Variables can tune the demo's cluster, but must not point a server at real data, or make a
    // standalone server join a real cluster.
    for (name, value) in env::vars_os() {
        let (name, value) = (name.to_string_lossy(), value.to_string_lossy());
        let is_tuning = |key: &str| count > 1 && TUNING.iter().any(|it| key.starts_with(it));
        if name.strip_prefix("DURACTOR_").is_none_or(is_tuning) {
            nodes.set(&[(&name, &value)], &[]);
        }
    }
    if let Some(url) = &options.postgres {
        nodes.set(&[], &["--postgres", url, "--postgres-schema=orders_demo"]);
    }
    if let Some(url) = &options.journal_url {
        nodes.set(
            &[("DURACTOR_JOURNAL_URL", url), ("DURACTOR_JOURNAL_SCHEMA", JOURNAL_SCHEMA)],
            &[],
        );
    }
    if count > 1 {
        // The demo reads every order from every node's own log.
        nodes.set(&[("DURACTOR_CLUSTER_REPLICATION", &count.to_string()), (VERSION, OLD)], &[]);
        for at in 0..count {
            let peer = format!("--peer={}={}", at + 1, nodes[at].service);
            nodes.set(&[], &[&peer]);
            nodes[at].program = options.from.clone().unwrap_or(program.clone());
        }
    }
    Ok(nodes)
}

/// Starts the servers one after another, and waits until every node replicates all shards.
pub(super) async fn start(nodes: &mut Cluster) -> Result {
    for node in nodes.iter_mut() {
        node.start().await?;
        node.args.retain(|argument| argument != "--bootstrap");
    }
    if nodes.len() > 1 { wait_converged(nodes).await } else { Ok(()) }
}

/// One node's `GET /cluster`.
#[derive(Debug, Deserialize)]
struct Status {
    groups: Vec<Group>,
}

#[derive(Debug, PartialEq, Deserialize)]
struct Group {
    leader: Option<u64>,
    voters: Vec<Value>,
    applied: Option<u64>,
}

/// Waits until all nodes vote in all groups and have applied the same entries. There must be no
/// concurrent writes.
pub(super) async fn wait_converged(nodes: &Cluster) -> Result {
    wait(nodes, |all| all.iter().all(|groups| groups == &all[0])).await
}

/// Waits until all nodes vote in all groups, and each has then applied every entry that any had.
pub(super) async fn wait_caught_up(nodes: &Cluster) -> Result {
    let mut least = None;
    wait(nodes, |all| {
        let highest = |shard: usize| all.iter().filter_map(|groups| groups[shard].applied).max();
        let least = least.get_or_insert_with(|| Vec::from_iter((0..all[0].len()).map(highest)));
        all.iter().all(|groups| groups.iter().zip(&*least).all(|(it, least)| it.applied >= *least))
    })
    .await
}

async fn wait(nodes: &Cluster, mut is_enough: impl FnMut(&[Vec<Group>]) -> bool) -> Result {
    poll(CONVERGE_TIMEOUT, async || {
        let mut all = Vec::new();
        for node in nodes.iter() {
            all.push(node.client().get::<Status>("/cluster").await?.groups);
        }
        match all.iter().flatten().all(|it| it.voters.len() == nodes.len()) && is_enough(&all) {
            true => Ok(()),
            false => Err(format!("the nodes did not converge in time: {all:?}").into()),
        }
    })
    .await
}
