//! `commands`: a default cluster with callers on every node, at its peak and at a fixed rate.

use std::{fs, os::unix::fs::PermissionsExt};

use clap::ValueEnum;
use futures_util::future::try_join_all;

use super::{
    failover::{led_by, wait_caught_up},
    service::{Arrivals, CALLER, EVENT_BYTES, Load, Order, READER, ROLE, Seen, WORKFLOWS},
    start::{ask, cluster_row, cpu_seconds, groups_of, setup, start_with},
    workflow::on_temporal,
};
use crate::{
    cli::{Commands, Features, Keys},
    prelude::*,
};

pub(super) const NODES: u32 = 3;
/// Timeout for a request to a node, which may create a million entities.
const LIMIT: Duration = Duration::from_secs(600);
/// How long a cluster may take to adapt to a slow disk.
const ADAPTATION: Duration = Duration::from_secs(15);
/// How long a load runs before and after a kill. A command times out within that time.
const AROUND_KILL: [Duration; 2] = [Duration::from_secs(3), Duration::from_secs(6)];
const BALANCE_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) async fn run(run: &Run, args: &Commands) -> Result {
    for &features in &args.features {
        for &entities in &args.entities {
            let dir = run.new_dir()?;
            let cluster = start(run, &dir, &args.groups, features, &[]).await?;
            run.busy("creating the entities", on_all::<()>(&cluster, Order::Fill { entities }))
                .await?;
            on_all::<()>(&cluster, Order::CatchUp).await?;
            let bench = Bench { run, args, cluster: &cluster, features };
            for &keys in &args.keys {
                let load = |arrivals| Load { entities, keys, arrivals };
                let (mut peak, mut last) = (0.0_f64, None);
                for &callers in &args.callers {
                    let load = load(Arrivals::Callers(callers));
                    let rate = bench.measure(load, None).await?;
                    (peak, last) = (peak.max(rate), Some((load, rate)));
                    if let Some(watchers) = args.watchers {
                        bench.compare_watched(load, watchers, rate).await?;
                    }
                }
                if let Some(commands) = args.ask_all {
                    bench.measure(load(Arrivals::Batches(commands)), None).await?;
                }
                let half = load(Arrivals::PerSecond(peak / 2.0));
                for during in args.during.iter().copied() {
                    bench.measure(half, Some(during)).await?;
                }
                if let Some(factor) = args.overload {
                    let load = load(Arrivals::PerSecond(peak * factor as f64));
                    bench.compare(("overload", factor as u64), load, peak).await?;
                }
                if let Some((ms, (load, before))) = args.slow_sync_ms.zip(last) {
                    drive(&cluster, load).await?;
                    on::<()>(&cluster, NODES, Order::SlowSyncs(ms)).await?;
                    run.busy("waiting for the cluster to adapt", sleep(ADAPTATION)).await;
                    bench.compare(("slow_sync_ms", ms), load, before).await?;
                    on::<()>(&cluster, NODES, Order::SlowSyncs(0)).await?;
                }
                if let Some((kills, (load, rate))) = args.kills.zip(last) {
                    bench.kill_leaders(Load { keys: Keys::Mixed, ..load }, kills, rate).await?;
                }
            }
            cluster.shutdown().await?;
            fs::remove_dir_all(&dir)?;
        }
    }
    Ok(())
}

/// Starts the cluster, and waits until the leaderships are spread.
pub(super) async fn start(
    run: &Run,
    dir: &Path,
    groups: &GroupArgs,
    features: Features,
    more_roles: &[&str],
) -> Result<Arc<Cluster>> {
    let dir = std::path::absolute(dir)?;
    let has = |feature| features == feature || features == Features::All;
    let roles = match features {
        Features::ReadModel | Features::All => format!("{ROLE},{READER}"),
        Features::Activities => format!("{ROLE},{CALLER}"),
        Features::Workflows => format!("{ROLE},{CALLER},{WORKFLOWS}"),
        _ => ROLE.into(),
    };
    let mut settings = vec![("node.roles".to_owned(), [&[&*roles], more_roles].concat().join(","))];
    if has(Features::Backups) {
        settings.push(("backup.url".into(), format!("file://{}/backups", dir.display())));
    }
    if has(Features::Encryption) {
        let (path, random) = (dir.join("key"), || format!("{:016x}", run.env.entropy.next_u64()));
        fs::write(&path, [(); 4].map(|()| random()).concat())?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600))?;
        settings.push(("encryption.key_file".into(), path.display().to_string()));
    }
    let mut setup = setup(&dir, NODES, groups)?;
    setup.whole = Some(settings);
    let cluster = start_with(run, setup).await?;
    let fair = usize::from(groups.shards).div_ceil(NODES as usize);
    let spread = async {
        for node in cluster.nodes() {
            while groups_of(&cluster, node).await?.len() > fair {
                sleep(Duration::from_millis(50)).await;
            }
        }
        Ok::<_, Failure>(())
    };
    let spread = run.busy("spreading the leaderships", timeout(BALANCE_TIMEOUT, spread)).await;
    spread.map_err(|_| "the leaderships were not spread")??;
    Ok(cluster)
}

pub(super) async fn on<T: DeserializeOwned>(
    cluster: &Cluster,
    node: u32,
    order: Order,
) -> Result<T> {
    ask(cluster, node, &order, LIMIT).await
}

pub(super) async fn on_all<T: DeserializeOwned>(cluster: &Cluster, order: Order) -> Result<Vec<T>> {
    try_join_all(cluster.nodes().map(|node| on(cluster, node, order.clone()))).await
}

/// Starts a load, of which each node gets a third.
pub(super) async fn drive(cluster: &Cluster, load: Load) -> Result {
    for node in cluster.nodes() {
        let arrivals = match load.arrivals {
            Arrivals::Callers(all) => {
                Arrivals::Callers((all + (NODES - node) as usize) / NODES as usize)
            }
            Arrivals::PerSecond(all) => Arrivals::PerSecond(all / f64::from(NODES)),
            batches @ Arrivals::Batches(_) => batches,
        };
        on::<()>(cluster, node, Order::Drive(Some(Load { arrivals, ..load }))).await?;
    }
    Ok(())
}

/// Returns the latencies and the errors on all nodes since the last call.
pub(super) async fn look(cluster: &Cluster) -> Result<(Summary, Vec<String>)> {
    let (latency, mut errors) = (Latency::new()?, Vec::new());
    for seen in on_all::<Seen>(cluster, Order::Look).await? {
        latency.add(&seen.latencies);
        errors.extend(seen.errors);
    }
    Ok((latency.total(), errors))
}

pub(super) async fn terms(cluster: &Cluster) -> Result<Vec<u64>> {
    Ok(cluster.status(1).await?.iter().map(|group| group.term).collect())
}

/// Returns the number of shards whose term has changed.
pub(super) async fn elections_since(cluster: &Cluster, before: Vec<u64>) -> Result<usize> {
    Ok(terms(cluster).await?.into_iter().zip(before).filter(|(a, b)| a != b).count())
}

fn name(value: impl ValueEnum) -> String {
    value.to_possible_value().map(|it| it.get_name().to_owned()).unwrap_or_default()
}

struct Bench<'a> {
    run: &'a Run,
    args: &'a Commands,
    cluster: &'a Cluster,
    features: Features,
}

impl Bench<'_> {
    /// Prints the result of one load, and returns its commands per second.
    async fn measure(&self, load: Load, during: Option<cli::During>) -> Result<f64> {
        let (Self { run, cluster, .. }, seconds) = (self, self.args.seconds);
        let (time, before) =
            (Duration::from_secs_f64(seconds), run.probes(EVENT_BYTES, NODES).await?);
        drive(cluster, load).await?;
        sleep((time / 4).min(Duration::from_secs(1))).await;
        let (began_in, cpu) = (terms(cluster).await?, cpu_seconds(cluster)?);
        look(cluster).await?;
        let began = Instant::now();
        let work = async {
            sleep(time / 4).await;
            let took = self.disturb(during).await?;
            sleep_until((began + time).max(Instant::now() + time / 4)).await;
            Ok::<_, Failure>(took)
        };
        let took = run.timed("commands", time, work).await?;
        let (seconds, cpu) = (began.elapsed().as_secs_f64(), cpu_seconds(cluster)? - cpu);
        let (calls, mut errors) = look(cluster).await?;
        on_all::<()>(cluster, Order::Drive(None)).await?;
        let stopped = Instant::now();
        on_all::<()>(cluster, Order::CatchUp).await?;
        let catch_up = stopped.elapsed();

        let rate = calls.count as f64 / seconds;
        let elections = elections_since(cluster, began_in).await?;
        let row = cluster_row("commands", NODES, &self.args.groups)
            .with("features", name(self.features))
            .with("entities", load.entities)
            .with("keys", name(load.keys));
        let row = match (load.arrivals, during) {
            (Arrivals::Callers(callers), _) => row.with("callers", callers),
            (Arrivals::Batches(commands), _) => row.with("ask_all", commands),
            (Arrivals::PerSecond(rate), during) => row
                .number("offered_per_s", rate)
                .with("during", during.map(name))
                .number("took_ms", took.as_secs_f64() * 1e3),
        };
        let row = row
            .number("commands_per_s", rate)
            .number("p50_ms", calls.p50_us / 1e3)
            .number("p99_ms", calls.p99_us / 1e3)
            .number("p999_ms", calls.p999_us / 1e3)
            .with("errors", errors.len())
            .with("elections", elections)
            .number("cpu_us", cpu * 1e6 / calls.count.max(1) as f64)
            .number("catch_up_ms", catch_up.as_secs_f64() * 1e3);
        let row = match (&self.args.temporal, self.features, load.arrivals) {
            (Some(address), Features::Workflows, Arrivals::Callers(callers)) => {
                let (theirs, cores) = on_temporal(address, callers, self.args.seconds).await?;
                let row = row.number("temporal_per_s", theirs).number("worker_cores", cores);
                row.number("over_temporal", rate / theirs)
            }
            _ => row,
        };
        let row = errors.pop().into_iter().fold(row, |row, error| row.with("error", error));
        run.print(row, rate, before.and(run.probes(EVENT_BYTES, NODES).await?))?;
        Ok(rate)
    }

    /// Measures a load under some condition, and prints its rate relative to `before`.
    async fn compare(&self, (condition, value): (&str, u64), load: Load, before: f64) -> Result {
        let rate = self.measure(load, None).await?;
        let row = cluster_row("commands", NODES, &self.args.groups).with(condition, value);
        let row = row.number("before_per_s", before).number("kept", rate / before);
        self.run.print(row, rate, self.run.probes(EVENT_BYTES, NODES).await?)
    }

    /// Kills leaders under a load, and prints how long the slowest command of each trial took.
    async fn kill_leaders(&self, load: Load, kills: usize, rate: f64) -> Result {
        let (cluster, mut slowest, mut errors) = (self.cluster, Vec::new(), 0);
        for shard in (0..self.args.groups.shards).cycle().take(kills) {
            drive(cluster, load).await?;
            sleep(AROUND_KILL[0]).await;
            let victim = led_by(cluster, shard).await?;
            look(cluster).await?;
            cluster.kill(&[victim]).await?;
            self.run.busy("failing over", sleep(AROUND_KILL[1])).await;
            let mut nanos = 0;
            for node in cluster.nodes().filter(|node| *node != victim) {
                on::<()>(cluster, node, Order::Drive(None)).await?;
                let seen: Seen = on(cluster, node, Order::Look).await?;
                nanos = seen.latencies.iter().map(|(nanos, _)| *nanos).fold(nanos, u64::max);
                errors += seen.errors.len();
            }
            slowest.push(Duration::from_nanos(nanos));
            cluster.restart(victim).await?;
            wait_caught_up(cluster, victim).await?;
        }
        let row = cluster_row("commands", NODES, &self.args.groups)
            .with("kills", kills)
            .quantiles("slowest_", &mut slowest, &[("p50", 0.5), ("worst", 1.0)])
            .with("errors", errors);
        self.run.print(row, rate, self.run.probes(EVENT_BYTES, NODES).await?)
    }

    /// Repeats a load with idle watchers and then without, and prints what they cost.
    async fn compare_watched(&self, load: Load, watchers: usize, before: f64) -> Result {
        let each = watchers.div_ceil(NODES as usize);
        on_all::<()>(self.cluster, Order::Watch(each)).await?;
        let watched = self.measure(load, None).await?;
        on_all::<()>(self.cluster, Order::EndWatches).await?;
        let after = self.measure(load, None).await?;
        let row = cluster_row("commands", NODES, &self.args.groups)
            .with("watchers", each * NODES as usize)
            .number("before_per_s", before)
            .number("watched_per_s", watched)
            .number("after_per_s", after)
            .number("kept", 2.0 * watched / (before + after));
        self.run.print(row, watched, self.run.probes(EVENT_BYTES, NODES).await?)
    }

    /// Performs the operation, and returns how long it took.
    async fn disturb(&self, during: Option<cli::During>) -> Result<Duration> {
        let (cluster, began) = (self.cluster, Instant::now());
        match during {
            None | Some(cli::During::Nothing) => {}
            Some(cli::During::Compaction) => {
                on::<()>(cluster, 1, Order::Erase).await?;
                on_all::<()>(cluster, Order::Compact).await?;
            }
            Some(cli::During::Split) => {
                on(cluster, 1, Order::Split(ShardId(self.args.groups.shards - 1))).await?
            }
            Some(cli::During::FullBackup) => on(cluster, 1, Order::FullBackup).await?,
            Some(cli::During::Block) => on(cluster, 1, Order::Block).await?,
        }
        Ok(began.elapsed())
    }
}
