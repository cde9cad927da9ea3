//! A rolling restart while clients send requests: each node in turn is told to stop (SIGTERM), hands over
//! what it leads, ends, and is started again as the next version. Clients do what any client can: they send
//! to any node, and to the next one where nobody listens or the answer is 503. No request may take
//! longer than a deadline with all that, and none may be cut off. A node that stops before it has handed over
//! everything fails the demo, too.
//!
//! With `--drain` an operator has the node hand everything over before it is told to stop, and resumes it after.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{
    check::Found,
    client::{Client, Endured},
    load::Work,
    nodes::{NEW, Nodes, OLD},
};
use crate::operator::{self, Change};

/// Clients go on so long before the first restart, between two, and after the last.
const BETWEEN: Duration = Duration::from_millis(1000);
/// Restarts each node, and then ends the work.
pub(super) async fn restart_all(
    work: &Work,
    nodes: &mut Nodes,
    drained: bool,
) -> Result<(), String> {
    let count = nodes.count();
    sleep(BETWEEN).await;
    for number in 1..=count {
        let change = drained.then(|| nodes.change(number));
        if let Some(change) = &change {
            drain(change).await?;
        }
        let begun = Instant::now();
        nodes.terminate(number).await?;
        let stopped = begun.elapsed();
        nodes.restart(number, NEW).await?;
        nodes.wait_equal_so_far().await?;
        let is = |other| if other <= number { NEW } else { OLD };
        let versions: Vec<_> = (1..=count).map(is).collect();
        nodes.wait_versions(&versions).await?;
        println!(
            "  node {number} stopped on SIGTERM after {} ms, and has caught up after {} ms; versions {}",
            stopped.as_millis(),
            (begun.elapsed() - stopped).as_millis(),
            versions.join(", ")
        );
        if let Some(change) = &change {
            operator::resume(change).await.map_err(|error| error.to_string())?;
        }
        sleep(BETWEEN).await;
    }
    work.stop();
    Ok(())
}

/// Has a node hand over all that it leads while it runs on.
async fn drain(change: &Change) -> Result<(), String> {
    let begun = Instant::now();
    operator::drain(change).await.map_err(|error| error.to_string())?;
    let took = begun.elapsed().as_millis();
    println!("  node {} is drained after {took} ms: it leads nothing", change.node);
    Ok(())
}

/// Says what the clients endured, and what of it no client should have to.
pub(super) fn judge(client: &Client, found: &mut Found) {
    let Endured { refused, busy, cut, example, late, worst_ms } = client.endured();
    let failed = cut + late;
    println!(
        "  {failed} requests failed; tried again: {refused} where nobody listened, {busy} answered with \
         503; the slowest took {worst_ms} ms"
    );
    if failed > 0 {
        found.wrong(format!("{cut} requests were cut off, {late} took longer than {DEADLINE:?}"));
        example.into_iter().for_each(|example| found.wrong(example));
    }
}
