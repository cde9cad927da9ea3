//! `catchup`: a node that missed many events, and a node with an empty disk.

use super::{
    flow::Flow,
    start::{LEADER, cluster_row, start_gathered},
};
use crate::{cli::Catchup, prelude::*};

/// The node that falls behind.
const LATE: u32 = 3;
/// Timeout for catching up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(600);
/// The node has caught up once it has applied what the leader had applied this long ago.
const TICK: Duration = Duration::from_millis(100);

pub(crate) async fn run(run: &Run, args: &Catchup) -> Result {
    let dir = run.new_dir()?;
    let cluster = start_gathered(run, &dir, 3, &args.groups).await?;
    let flow = Flow::start(&cluster, args.writers, args.event_bytes).await?;
    for lag in ["missed", "empty"] {
        let probe = run.probes(args.event_bytes, 3).await?;
        let bar = run.progress(&format!("catchup, {lag}"), None);
        // Warm up for a fifth of the measurement time.
        sleep(Duration::from_secs_f64(args.seconds / 5.0)).await;
        let before = flow.rate(Duration::from_secs_f64(args.seconds)).await?;
        let missed = if lag == "missed" { args.events as u64 } else { 0 };
        if lag == "missed" {
            cluster.kill(&[LATE]).await?;
            flow.wait(missed).await?;
        }
        let (began, mark) = (Instant::now(), flow.mark().await?);
        if lag == "missed" {
            cluster.restart(LATE).await?;
        } else {
            cluster.wipe(LATE).await?;
            cluster.adopt(CATCH_UP_TIMEOUT).await?;
        }
        caught_up(&cluster).await?;
        let (took, meanwhile) = (began.elapsed(), flow.rate_since(mark).await?);
        bar.finish_and_clear();
        let row = cluster_row("catchup", 3, &args.groups)
            .with("lag", lag)
            .with("missed_events", missed)
            .with("writers", args.writers)
            .with("event_bytes", args.event_bytes)
            .number("catch_up_s", took.as_secs_f64())
            .number("before_per_s", before)
            .number("meanwhile_per_s", meanwhile)
            .number("meanwhile_ratio", meanwhile / before.max(f64::EPSILON));
        run.print(row, meanwhile, probe)?;
    }
    cluster.shutdown().await?;
    std::fs::remove_dir_all(&dir)?;
    Ok(())
}

/// Waits until the lagging node has applied what the leader had applied one tick earlier.
async fn caught_up(cluster: &Cluster) -> Result {
    let end = Instant::now() + CATCH_UP_TIMEOUT;
    loop {
        let leader = cluster.status(LEADER).await?;
        sleep(TICK).await;
        let late = cluster.status(LATE).await?;
        let mut groups = leader.iter().zip(&late);
        if groups.all(|(leader, late)| late.applied_index >= leader.applied_index) {
            return Ok(());
        }
        if Instant::now() > end {
            return Err(
                format!("node {LATE} did not catch up: {}", cluster.statuses().await).into()
            );
        }
    }
}
