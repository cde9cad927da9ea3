//! A rolling restart under load.
//!
//! Each node in turn receives SIGTERM, hands off its shards, exits, and is restarted as the next
//! version. Clients do only what any client can: they send to any node, and move on to the next if
//! the connection fails or the response is 503. No request may exceed a deadline, including its
//! retries, and none may be interrupted. The demo also fails if a node stops before it has handed
//! off all its shards.
//!
//! With `--drain`, each node is drained before it receives SIGTERM, and resumed afterwards.

use std::time::Duration;

use axum::http::Method;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{
    check::Found,
    load::Work,
    nodes::{self, CONVERGE_TIMEOUT, NEW, OLD, VERSION},
};
use crate::{
    Result,
    client::{Attempts, DEADLINE},
    cluster::Cluster,
    process::poll,
};

/// Each client's pause before a request. The load lasts until all nodes are restarted.
pub(super) const PAUSE: Duration = Duration::from_millis(10);
/// How long clients run before the first restart, between restarts, and after the last.
const BETWEEN: Duration = Duration::from_secs(1);
/// The message that a node logs if it stops while still leading shards that other nodes could have
/// taken.
const INCOMPLETE_HANDOFF: &str = "not all leaderships were transferred";

/// Restarts each node as this program, then stops the load.
pub(super) async fn restart_all(work: &Work, nodes: &mut Cluster, drained: bool) -> Result {
    sleep(BETWEEN).await;
    for number in 1..=nodes.len() {
        if drained {
            drain(nodes, number).await?;
        }
        let (begun, node) = (Instant::now(), &mut nodes[number - 1]);
        node.terminate().await?;
        if node.log.all().await.contains(INCOMPLETE_HANDOFF) {
            return Err(format!("node {number} stopped without handing off all its shards").into());
        }
        let stopped = begun.elapsed();
        node.program = std::env::current_exe()?;
        node.set(&[(VERSION, NEW)]).start().await?;
        nodes::wait_caught_up(nodes).await?;
        let versions =
            Vec::from_iter((1..=nodes.len()).map(|it| if it <= number { NEW } else { OLD }));
        poll(CONVERGE_TIMEOUT, async || check_versions(nodes, &versions).await).await?;
        println!(
            "  node {number} stopped on SIGTERM after {} ms, and has caught up after {} ms; versions {}",
            stopped.as_millis(),
            (begun.elapsed() - stopped).as_millis(),
            versions.join(", ")
        );
        if drained {
            operate(nodes, number, "resume").await?;
        }
        sleep(BETWEEN).await;
    }
    work.orders.set(0);
    Ok(())
}

/// Checks that the cluster reports these versions for its nodes, in node order.
async fn check_versions(nodes: &Cluster, expected: &[&str]) -> Result {
    let status: Value = nodes.client().get("/cluster").await?;
    let members = status["members"].as_array().into_iter().flatten();
    let versions = Vec::from_iter(members.filter_map(|it| it["properties"]["version"].as_str()));
    match versions == expected {
        true => Ok(()),
        false => Err(format!("the nodes report versions {versions:?}, not {expected:?}").into()),
    }
}

/// Moves all leaderships off a node, and waits until it is safe to stop.
async fn drain(nodes: &Cluster, number: usize) -> Result {
    let begun = Instant::now();
    loop {
        let progress = operate(nodes, number, "drain").await?;
        if progress["safe_to_stop"] == true {
            let took = begun.elapsed().as_millis();
            println!("  node {number} is drained after {took} ms and leads no shards");
            return Ok(());
        }
        if begun.elapsed() > CONVERGE_TIMEOUT {
            return Err(format!("node {number} is not safe to stop: {}", progress["why"]).into());
        }
        // Each request adds to the audit log.
        sleep(Duration::from_millis(200)).await;
    }
}

/// Requests an operation on a node from that node's admin API.
async fn operate(nodes: &Cluster, number: usize, operation: &str) -> Result<Value> {
    let path = format!("/api/v1/cluster/nodes/{number}/{operation}");
    nodes[number - 1].ask(Method::POST, &path, &json!({ "reason": "a new version" })).await
}

/// Prints the clients' statistics, and records interrupted or late requests as faults.
pub(super) fn check_attempts(attempts: &Attempts, found: &mut Found) {
    let Attempts { rejected, busy, cut, late, worst, .. } = attempts;
    let (failed, worst_ms) = (cut.len() as u64 + late, worst.as_millis());
    println!(
        "  {failed} requests failed; retried: {rejected} after a connection failure, {busy} after \
         a 503; the slowest took {worst_ms} ms"
    );
    if *late > 0 {
        found.wrong(format!("{late} requests took longer than {DEADLINE:?}"));
    }
    cut.iter().for_each(|cause| found.wrong(format!("a request was interrupted: {cause}")));
}
