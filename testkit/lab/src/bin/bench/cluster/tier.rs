//! `tier`: writing a long history with and without tiering, and then reading it back.

use std::fs;

use super::{
    commands::{NODES, drive, look, on, on_all},
    service::{Arrivals, EVENT_BYTES, Load, Order, READER, ROLE, Seen},
    start::{cluster_row, cpu_seconds, setup, start_with},
};
use crate::{
    cli::{Keys, Tier},
    prelude::*,
};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) async fn run(run: &Run, args: &Tier) -> Result {
    let mut without = None;
    for is_tiered in [false, true] {
        let dir = std::path::absolute(run.new_dir()?)?;
        let url = args.url.clone().unwrap_or_else(|| format!("file://{}/tier", dir.display()));
        let budget = args.local_mb * 1_000_000;
        let mut settings = vec![
            ("node.roles".to_owned(), format!("{ROLE},{READER}")),
            ("log.segment_bytes".to_owned(), (budget / 16).min(64 << 20).to_string()),
            ("tier.local_bytes".to_owned(), budget.to_string()),
        ];
        settings.extend(is_tiered.then(|| ("tier.url".to_owned(), url)));
        let mut setup = setup(&dir, NODES, &args.groups)?;
        setup.whole = Some(settings);
        let cluster = start_with(run, setup).await?;
        on::<()>(&cluster, 1, Order::Project(false)).await?;
        on_all::<()>(&cluster, Order::Fill { entities: args.entities }).await?;

        let probes = run.probes(EVENT_BYTES, NODES).await?;
        let cpu = cpu_seconds(&cluster)?;
        let ((events, mut errors), seconds, peak) =
            watched(&cluster, write(&cluster, args)).await?;
        let rate = events as f64 / seconds;
        let mut row = cluster_row("tier", NODES, &args.groups)
            .with("tiered", is_tiered)
            .number("commands_per_s", rate)
            .number("kept", rate / *without.get_or_insert(rate))
            .with("errors", errors.len())
            .number("cpu_us", (cpu_seconds(&cluster)? - cpu) * 1e6 / events as f64)
            .number("peak_log_mb", peak);
        let project = async {
            on::<()>(&cluster, 1, Order::Project(true)).await?;
            on_all::<()>(&cluster, Order::CatchUp).await
        };
        if is_tiered {
            let (_, project_s, _) = run.busy("projecting", watched(&cluster, project)).await?;
            // The new node would rebuild its read model during the copy.
            on::<()>(&cluster, 1, Order::Project(false)).await?;
            let replace = watched(&cluster, replace(&cluster));
            let ((), replace_s, peak) = run.busy("replacing a node", replace).await?;
            row = row.number("project_s", project_s).number("replace_s", replace_s);
            row = row.number("replace_peak_log_mb", peak);
        }
        let row = errors.pop().into_iter().fold(row, |row, error| row.with("error", error));
        run.print(row, rate, probes)?;
        cluster.shutdown().await?;
        fs::remove_dir_all(&dir)?;
    }
    Ok(())
}

/// Returns the result of some work, its seconds, and the largest log of any node meanwhile in MB.
async fn watched<T>(
    cluster: &Cluster,
    work: impl Future<Output = Result<T>>,
) -> Result<(T, f64, f64)> {
    let began = Instant::now();
    let mut work = std::pin::pin!(work);
    let mut peak = 0;
    loop {
        // A sample fails if a file is removed during it.
        let sizes =
            cluster.nodes().filter_map(|it| system::dir_bytes(&cluster.dir(it).join("log")).ok());
        peak = sizes.fold(peak, u64::max);
        if let Ok(done) = timeout(SAMPLE_INTERVAL, &mut work).await {
            return Ok((done?, began.elapsed().as_secs_f64(), peak as f64 / 1e6));
        }
    }
}

/// Returns the number of commands that succeeded, and the errors of the others.
async fn write(cluster: &Cluster, args: &Tier) -> Result<(u64, Vec<String>)> {
    let arrivals = Arrivals::Callers(args.callers);
    drive(cluster, Load { entities: args.entities, keys: Keys::Uniform, arrivals }).await?;
    let (mut events, mut errors) = (0, Vec::new());
    while events * (EVENT_BYTES as u64) < args.events_mb * 1_000_000 {
        sleep(Duration::from_millis(250)).await;
        let (calls, failed) = look(cluster).await?;
        events += calls.count;
        errors.extend(failed);
    }
    on_all::<()>(cluster, Order::Drive(None)).await?;
    Ok((events, errors))
}

/// Replaces the last node, and waits until its successor votes in every group.
async fn replace(cluster: &Cluster) -> Result {
    cluster.wipe(NODES).await?;
    // The first request connects the node's store.
    on::<Seen>(cluster, NODES, Order::Look).await?;
    let members = cluster.members();
    while !cluster.status(NODES).await?.iter().all(|group| group.voters == members) {
        sleep(SAMPLE_INTERVAL).await;
    }
    Ok(())
}
