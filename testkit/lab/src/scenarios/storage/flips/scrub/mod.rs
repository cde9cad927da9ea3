//! Trials of the background scrub, on one node or three.
//!
//! The nodes write, delete and compact while they scrub. Then one node's files are damaged. Nothing
//! reads the damaged data on purpose, so the scrub has to find it. The invariants are:
//!
//! - The scrub never reports damage on a node that has none.
//! - After a whole pass, no damaged byte remains and every replica has exactly the acknowledged
//!   events. A single node may report the damaged file instead.
//! - A node whose files were damaged while it was stopped either refuses to start with a typed
//!   error or rejoins. No task of any node panics.
//!
//! | module | contents |
//! |---|---|
//! | `planted` | bugs that the trials must find |
//! | `damage` | corruption methods |
//! | `nodes` | the nodes, their workload and their expected contents |

mod damage;
mod nodes;
mod planted;

use self::{
    damage::Flipped,
    nodes::{Nodes, node_id},
};
use crate::scenarios::{prelude::*, seed::run_seed};

pub use planted::Planted;

/// The damage of one trial.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// Bits flip on a running node without replicas.
    Single,
    /// Bits flip on a running node.
    Running,
    /// Bits flip on a stopped node, which is then started.
    Stopped,
    /// An event changes although its checksum stays valid.
    Altered,
}

/// Runs one seed. If `trace` is set, prints the steps to standard error.
#[must_use]
pub fn run(seed: u64, planted: Option<Planted>, trace: bool) -> Report {
    run_seed("flips", seed, planted, trace, || {
        watched(|report| paused_runtime()?.block_on(run_trial(Rng::new(seed), trace, report)))
    })
}

async fn run_trial(mut rng: Rng, trace: bool, report: &mut Report) -> Checked {
    let faults = [Fault::Single, Fault::Running, Fault::Stopped, Fault::Altered];
    let fault = faults[rng.index(faults.len())];
    let mut nodes = Nodes::start(if fault == Fault::Single { 1 } else { 3 }, rng).await?;
    let result = trial(&mut nodes, fault, &Trace::new(trace), report).await;
    (report.lives, report.acked) = (1, nodes.acked);
    report.trace = nodes.net.trace_hash();
    for (n, node) in nodes.nodes.iter().enumerate() {
        report.take_disk(node.sim.disk());
        let status = nodes.scrub(n);
        *report.counts.entry("scrub_found").or_default() += status.found;
        *report.counts.entry("scrub_compared").or_default() += status.compared;
    }
    result
}

async fn trial(nodes: &mut Nodes, fault: Fault, trace: &Trace, report: &mut Report) -> Checked {
    let writes = 30 + nodes.rng.below(60);
    nodes.load(writes).await?;
    nodes.catch_up().await?;
    no_false_alarm(nodes, None)?;

    let victim = nodes.rng.index(nodes.nodes.len());
    let disk = nodes.nodes[victim].sim.disk().clone();
    trace.line(|| format!("  {fault:?} on node {}", node_id(victim)));
    let flipped = match fault {
        Fault::Single | Fault::Running => damage::flip(&disk, &mut nodes.rng, false),
        Fault::Stopped => restart_damaged(nodes, victim, trace, report).await?,
        Fault::Altered => {
            let altered = damage::alter(&disk, &nodes.lasting_payload());
            report.fault("event_altered", altered.into());
            Vec::new()
        }
    };
    trace.line(|| format!("  flipped: {flipped:?}"));
    if fault == Fault::Single {
        nodes.scrubbed(|_| true).await?;
    } else {
        let writes = nodes.rng.below(30);
        nodes.load(writes).await?;
        nodes.catch_up().await?;
        nodes.scrubbed(|status| status.unrepaired.is_empty()).await?;
        nodes.catch_up().await?;
    }

    no_false_alarm(nodes, Some(victim))?;
    let unrepaired = nodes.scrub(victim).unrepaired;
    for flip in flipped.iter().filter(|flip| flip.remains(&disk)) {
        if !unrepaired.iter().any(|text| text.contains(&*flip.path.to_string_lossy())) {
            return violated(format!("S: the scrub has overlooked {flip:?}"));
        }
    }
    if unrepaired.is_empty() {
        report.checked = nodes.check_contents().await?;
    } else {
        report.count("detected");
    }
    Ok(())
}

fn no_false_alarm(nodes: &Nodes, victim: Option<usize>) -> Checked {
    match (0..nodes.nodes.len()).find(|n| Some(*n) != victim && nodes.scrub(*n).found > 0) {
        Some(node) => violated(format!("S: false alarm on node {}", node_id(node))),
        None => Ok(()),
    }
}

/// Stops a node, flips bits in its files and starts it. Returns the flips that the scrub must find.
async fn restart_damaged(
    nodes: &mut Nodes,
    victim: usize,
    trace: &Trace,
    report: &mut Report,
) -> Checked<Vec<Flipped>> {
    let node = &mut nodes.nodes[victim];
    if let Some(journal) = node.journal.take()
        && nodes.rng.chance(0.3)
    {
        journal.shutdown().await;
    }
    node.sim.kill();
    nodes.net.stop(node_id(victim), Stop::Killed);
    let in_tail = nodes.rng.chance(0.6);
    let mut flipped = damage::flip(node.sim.disk(), &mut nodes.rng, in_tail);
    trace.line(|| format!("  flipped while stopped: {flipped:?}"));
    // The leader may or may not notice the node's absence.
    let downtime_ms = [0, 50, 1_000][nodes.rng.index(3)];
    tokio::time::sleep(Duration::from_millis(downtime_ms)).await;
    match nodes.open(victim).await {
        // Damage in a segment that opens was cut off with the tail.
        Ok(()) => flipped.retain(|flip| flip.path.extension().is_some_and(|it| it == "sealed")),
        Err(error @ (JournalError::Corrupt(_) | JournalError::Incompatible { .. })) => {
            trace.line(|| format!("  {error}"));
            nodes.net.stop(node_id(victim), Stop::Killed);
            report.count("detected");
            flipped.clear();
        }
        Err(error) => return violated(format!("expected a corruption error, got: {error}")),
    }
    Ok(flipped)
}
