//! `idle`: CPU usage of groups without writes.

use super::start::{cpu_seconds, start};
use crate::{cli::Idle, prelude::*};

/// Time to let the cluster settle after startup.
const SETTLED: Duration = Duration::from_secs(3);

pub(crate) async fn run(run: &Run, args: &Idle) -> Result {
    if args.one_dead && args.nodes == 1 {
        return Err("--one-dead needs at least three nodes".into());
    }
    for &shards in &args.shards {
        let dir = run.new_dir()?;
        let groups = GroupArgs { shards, insecure: args.insecure, default_timing: true };
        let probe = run.probes(0, args.nodes).await?;
        let cluster = start(run, &dir, args.nodes, &groups).await?;
        let time = Duration::from_secs_f64(args.seconds);
        if args.one_dead {
            cluster.kill(&[1]).await?;
        }
        let running = args.nodes - u32::from(args.one_dead);
        sleep(SETTLED.min(time)).await;
        let before = cpu_seconds(&cluster)?;
        run.timed(&format!("idle, {shards} groups"), time, sleep(time)).await;
        let cpu = (cpu_seconds(&cluster)? - before) / f64::from(running) / args.seconds;
        cluster.shutdown().await?;
        std::fs::remove_dir_all(&dir)?;
        let row = Row::new("idle")
            .with("nodes", args.nodes)
            .with("running", running)
            .with("shards", shards)
            .with("tls", !args.insecure)
            .number("cpu_percent", cpu * 100.0)
            .number("us_per_group", cpu * 1e6 / f64::from(shards));
        run.print(row, 0.0, probe)?;
    }
    Ok(())
}
