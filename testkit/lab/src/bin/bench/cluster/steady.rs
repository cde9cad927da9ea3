//! `steady`: a default cluster under load for a long time.

use std::collections::BTreeMap;

use super::{
    commands::{NODES, drive, elections_since, look, on, on_all, start, terms},
    service::{Arrivals, EVENT_BYTES, Load, Order, SNAPSHOTS},
    start::cluster_row,
};
use crate::{
    cli::{Features, Keys, Steady},
    prelude::*,
};

pub(crate) async fn run(run: &Run, args: &Steady) -> Result {
    let dir = run.new_dir()?;
    let cluster = start(run, &dir, &args.groups, Features::Backups, &[SNAPSHOTS]).await?;
    let entities = args.entities;
    run.busy("creating the entities", on_all::<()>(&cluster, Order::Fill { entities })).await?;
    let probes = run.probes(EVENT_BYTES, NODES).await?;
    let began_in = terms(&cluster).await?;
    let arrivals = Arrivals::Callers(args.callers);
    drive(&cluster, Load { entities, keys: Keys::Mixed, arrivals }).await?;

    let (began, time) = (Instant::now(), Duration::from_secs_f64(args.seconds));
    let at = async |part: f64, order: Order| {
        sleep_until(began + time.mul_f64(part)).await;
        on::<()>(&cluster, 1, order).await
    };
    let (mut rates, mut errors) = (Vec::new(), Vec::new());
    let windows = (args.seconds / args.window_seconds).ceil() as u32;
    // The threads' work before the last third, and the commands since.
    let (mut before, mut commands) = (BTreeMap::new(), 0.0);
    let sample = async {
        let mut since = began;
        for window in 1..=windows {
            if window == windows * 2 / 3 + 1 {
                (before, commands) = (system::work_by_thread(&cluster.pids()), 0.0);
            }
            sleep_until(began + Duration::from_secs_f64(args.window_seconds) * window).await;
            let (calls, failed) = look(&cluster).await?;
            commands += calls.count as f64;
            let took = std::mem::replace(&mut since, Instant::now()).elapsed();
            let rate = calls.count as f64 / took.as_secs_f64();
            let rss = cluster.pids().into_iter().filter_map(|it| system::rss_bytes_of(it).ok());
            let logs = cluster.nodes().map(|node| cluster.dir(node).join("log"));
            // A sample fails if a file is removed during it.
            let logs = logs.filter_map(|dir| system::dir_bytes(&dir).ok());
            let row = cluster_row("steady", NODES, &args.groups)
                .number("minute", began.elapsed().as_secs_f64() / 60.0)
                .number("commands_per_s", rate)
                .number("p99_ms", calls.p99_us / 1e3)
                .with("errors", failed.len())
                .number("rss_mb", rss.max().unwrap_or(0) as f64 / 1e6)
                .number("log_mb", logs.max().unwrap_or(0) as f64 / 1e6);
            run.print(row, rate, probes.clone())?;
            rates.push(rate);
            errors.extend(failed);
        }
        Ok(())
    };
    tokio::try_join!(sample, at(0.4, Order::FullBackup), at(0.6, Order::Erase))?;
    for (thread, now) in system::work_by_thread(&cluster.pids()) {
        let before = before.get(&thread).copied().unwrap_or_default();
        let each =
            |now: u64, before: u64| now.saturating_sub(before) as f64 / f64::max(commands, 1.0);
        let row = Row::new("steady_threads")
            .with("thread", thread)
            .number("cpu_us", each(now.cpu_ns, before.cpu_ns) / 1e3)
            .number("switches", each(now.switches, before.switches))
            .number("read_bytes", each(now.read_bytes, before.read_bytes))
            .number("written_bytes", each(now.written_bytes, before.written_bytes));
        run.print_counts(&row)?;
    }
    on_all::<()>(&cluster, Order::Drive(None)).await?;

    let elections = elections_since(&cluster, began_in).await?;
    let sixth = rates.len().div_ceil(6);
    let [first, last] = [0, rates.len() - sixth].map(|at| rates[at..][..sixth].iter().sum::<f64>());
    rates.sort_by(f64::total_cmp);
    let median = rates[rates.len() / 2];
    let row = cluster_row("steady", NODES, &args.groups)
        .number("median_per_s", median)
        .number("last_over_first", last / first)
        .number("worst_over_median", rates[0] / median)
        .with("errors", errors.len())
        .with("elections", elections);
    let row = errors.pop().into_iter().fold(row, |row, error| row.with("error", error));
    run.print(row, median, probes)?;
    cluster.shutdown().await
}
