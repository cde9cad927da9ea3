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

use tokio::time::{Instant, sleep};

use super::{
    check::Found,
    client::{Client, DEADLINE, RetryStats},
    load::Work,
    nodes::{NEW, Nodes, OLD},
};

/// How long clients run before the first restart, between restarts, and after the last.
const BETWEEN: Duration = Duration::from_millis(1000);
/// Restarts each node, then stops the load.
pub(super) async fn restart_all(
    work: &Work,
    nodes: &mut Nodes,
    drained: bool,
) -> Result<(), String> {
    let count = nodes.count();
    sleep(BETWEEN).await;
    for number in 1..=count {
        if drained {
            drain(nodes, number).await?;
        }
        let begun = Instant::now();
        nodes.terminate(number).await?;
        let stopped = begun.elapsed();
        nodes.restart(number, NEW).await?;
        nodes.wait_caught_up().await?;
        let is = |other| if other <= number { NEW } else { OLD };
        let versions: Vec<_> = (1..=count).map(is).collect();
        nodes.wait_versions(&versions).await?;
        println!(
            "  node {number} stopped on SIGTERM after {} ms, and has caught up after {} ms; versions {}",
            stopped.as_millis(),
            (begun.elapsed() - stopped).as_millis(),
            versions.join(", ")
        );
        if drained {
            nodes.resume(number).await?;
        }
        sleep(BETWEEN).await;
    }
    work.stop();
    Ok(())
}

/// Moves all leaderships off a node while it keeps running.
async fn drain(nodes: &Nodes, number: u16) -> Result<(), String> {
    let begun = Instant::now();
    nodes.drain(number).await?;
    let took = begun.elapsed().as_millis();
    println!("  node {number} is drained after {took} ms and leads no shards");
    Ok(())
}

/// Prints the clients' retry statistics, and records interrupted or late requests as faults.
pub(super) fn check_retry_stats(client: &Client, found: &mut Found) {
    let RetryStats { rejected, busy, cut, example, late, worst_ms } = client.retry_stats();
    let failed = cut + late;
    println!(
        "  {failed} requests failed; retried: {rejected} after a connection failure, {busy} after \
         a 503; the slowest took {worst_ms} ms"
    );
    if failed > 0 {
        found.wrong(format!(
            "{cut} requests were interrupted, {late} took longer than {DEADLINE:?}"
        ));
        example.into_iter().for_each(|example| found.wrong(example));
    }
}
