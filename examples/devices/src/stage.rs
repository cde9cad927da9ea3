//! The measurement stages. Each runs in its own process so that memory use is measured in
//! isolation, prints its results as one line of JSON, and waits to be killed.

use std::{future::Future, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use tokio::{
    io::{copy, sink, stdin},
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::{
    device::{Device, Devices, Look, Report},
    nodes::{Failure, Nodes},
};

/// Number of commands in flight at once.
const CALLERS: usize = 512;
/// Number of additional readings that each active device reports.
const REPORTS: u64 = 10;
/// Command timeout. After a restart, the first commands wait until their shard is served.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// Memory is sampled at this interval until it has grown by at most `STEADY_BYTES` over
/// `STEADY_SAMPLES` samples.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const STEADY_BYTES: u64 = 1 << 20;
const STEADY_SAMPLES: u32 = 10;
const MAX_SAMPLES: u32 = 100;

/// A measurement stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Stage {
    /// Measures the baseline memory of a node with no devices except the sample.
    Empty,
    /// Creates all devices and has the active ones report.
    Create,
    /// Starts on the existing data, serves the sample, and then loads the active devices.
    Serve,
}

/// Parameters of a stage.
#[derive(Debug, Clone)]
pub struct Task {
    /// Number of devices.
    pub entities: usize,
    /// Number of devices that are kept in memory.
    pub active: usize,
    /// Number of devices to query after a restart.
    pub sample: usize,
    /// Time without a report after which a device is marked as silent.
    pub silent_after: Duration,
    /// The data directory.
    pub folder: PathBuf,
    /// Addresses of the cluster's nodes. Empty for a single node.
    pub addresses: Vec<SocketAddr>,
}

/// Results of a stage. Times are in milliseconds since the process started.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Measured {
    /// When the nodes had started.
    pub up_ms: f64,
    /// When the sample was served, or all devices were created.
    pub served_ms: f64,
    /// Duration of the active devices' reports.
    pub reports_ms: f64,
    /// Number of those reports.
    pub reports: u64,
    /// Resident memory after the sample was served, once it had stabilized.
    pub rss_served: u64,
    /// Number of devices in memory at that point.
    pub active_served: usize,
    /// Resident memory with the active devices loaded.
    pub rss_active: u64,
    /// Number of devices in memory at that point.
    pub active: usize,
    /// Number of devices whose state differed from what was acknowledged. They are printed to
    /// stderr.
    pub wrong: u64,
}

impl Task {
    /// Returns the device's `n`-th reading, counting from 1.
    fn reading(device: usize, n: u64) -> i64 {
        device as i64 * 1000 + n as i64
    }

    /// Returns whether the device has all acknowledged readings: one, plus the additional ones if
    /// it is active. It may have been marked as silent since.
    fn has_expected_readings(&self, device: usize, found: &Device) -> bool {
        let count = if device < self.active { 1 + REPORTS } else { 1 };
        (found.last, found.count) == (Some(Self::reading(device, count)), count)
    }

    /// Returns evenly spaced devices, both active and passive.
    fn sampled(&self) -> Vec<usize> {
        (0..self.sample).map(|n| n * self.entities / self.sample).collect()
    }

    async fn nodes(&self, fresh: bool) -> Result<Arc<Nodes>, Failure> {
        let Task { active, silent_after, .. } = *self;
        // Shards are spread almost evenly over the nodes.
        let active = active.div_ceil(self.addresses.len().max(1));
        let devices = Devices { active, silent_after };
        Ok(Arc::new(Nodes::start(&self.folder, &self.addresses, fresh, &devices).await?))
    }

    /// Runs the stage. `begun` is the time at which the process started.
    ///
    /// # Errors
    ///
    /// Returns an error if the nodes fail to start or a command fails.
    pub async fn run(&self, stage: Stage, begun: Instant) -> Result<(), Failure> {
        let nodes = self.nodes(stage != Stage::Serve).await?;
        let up_ms = millis(begun);
        let mut measured = match stage {
            Stage::Empty => self.empty(&nodes).await?,
            Stage::Create => self.create(&nodes, begun).await?,
            Stage::Serve => self.serve(&nodes, begun).await?,
        };
        measured.up_ms = up_ms;
        println!("{}", serde_json::to_string(&measured)?);
        // Everything was acknowledged, so killing the process now must lose nothing. If no parent
        // process kills it, it stops when stdin closes.
        copy(&mut stdin(), &mut sink()).await?;
        if let Some(nodes) = Arc::into_inner(nodes) {
            nodes.stop().await;
        }
        Ok(())
    }

    async fn empty(&self, nodes: &Arc<Nodes>) -> Result<Measured, Failure> {
        read_devices(nodes, self.sampled()).await?;
        Ok(Measured { rss_served: settled().await?, ..Measured::default() })
    }

    async fn create(&self, nodes: &Arc<Nodes>, begun: Instant) -> Result<Measured, Failure> {
        report(nodes, (0..self.entities).collect(), 1).await?;
        let served_ms = millis(begun);
        let active_served = nodes.active()?;
        let again = Instant::now();
        for n in 2..=1 + REPORTS {
            report(nodes, (0..self.active).collect(), n).await?;
        }
        let reports_ms = millis(again);
        let reports = REPORTS * self.active as u64;
        let rss_active = rss()?;
        let active = nodes.active()?;
        let measured = Measured { served_ms, reports_ms, reports, ..Measured::default() };
        Ok(Measured { active_served, rss_active, active, ..measured })
    }

    async fn serve(&self, nodes: &Arc<Nodes>, begun: Instant) -> Result<Measured, Failure> {
        let found = read_devices(nodes, self.sampled()).await?;
        let served_ms = millis(begun);
        let mut wrong = self.wrong(&found);
        let rss_served = settled().await?;
        let active_served = nodes.active()?;
        let found = read_devices(nodes, (0..self.active).collect()).await?;
        wrong += self.wrong(&found);
        let rss_active = settled().await?;
        let active = nodes.active()?;
        let measured = Measured { served_ms, rss_served, active_served, ..Measured::default() };
        Ok(Measured { rss_active, active, wrong, ..measured })
    }

    fn wrong(&self, found: &[(usize, Device)]) -> u64 {
        let wrong =
            found.iter().filter(|(device, found)| !self.has_expected_readings(*device, found));
        let wrong = wrong.inspect(|(device, found)| eprintln!("device {device}: {found:?}"));
        wrong.count() as u64
    }
}

async fn report(nodes: &Arc<Nodes>, devices: Vec<usize>, n: u64) -> Result<(), Failure> {
    let report = move |nodes: Arc<Nodes>, device: usize| async move {
        let command = Report { milli: Task::reading(device, n) };
        let entity = nodes.device(device)?;
        let ask = entity.ask(command).timeout(COMMAND_TIMEOUT);
        // Leadership may change meanwhile, and only commands with a request ID are retried then.
        let ask = if nodes.is_cluster() { ask.with_generated_request_id() } else { ask };
        match ask.await? {
            count if count == n => Ok(()),
            count => Err(format!("device {device} has {count} readings instead of {n}").into()),
        }
    };
    each(nodes, devices, report).await.map(drop)
}

async fn read_devices(
    nodes: &Arc<Nodes>,
    devices: Vec<usize>,
) -> Result<Vec<(usize, Device)>, Failure> {
    let read_devices = |nodes: Arc<Nodes>, device: usize| async move {
        Ok((device, nodes.device(device)?.ask(Look).timeout(COMMAND_TIMEOUT).await?))
    };
    each(nodes, devices, read_devices).await
}

/// Runs `what` for each device, many at a time.
async fn each<R: Send + 'static, F: Future<Output = Result<R, Failure>> + Send>(
    nodes: &Arc<Nodes>,
    devices: Vec<usize>,
    what: impl Fn(Arc<Nodes>, usize) -> F + Clone + Send + 'static,
) -> Result<Vec<R>, Failure> {
    let devices: Arc<[usize]> = devices.into();
    let mut callers = JoinSet::new();
    for caller in 0..CALLERS.min(devices.len()) {
        let (nodes, devices, what) = (nodes.clone(), devices.clone(), what.clone());
        callers.spawn(async move {
            let mut results = Vec::new();
            for device in devices.iter().skip(caller).step_by(CALLERS) {
                results.push(what(nodes.clone(), *device).await?);
            }
            Ok::<_, Failure>(results)
        });
    }
    let mut all = Vec::new();
    while let Some(results) = callers.join_next().await {
        all.extend(results??);
    }
    Ok(all)
}

fn millis(begun: Instant) -> f64 {
    begun.elapsed().as_secs_f64() * 1000.0
}

/// Returns the resident memory once it has stopped growing. After startup, a node is still loading
/// the index of entities with reminders.
async fn settled() -> Result<u64, Failure> {
    let mut high = rss()?;
    let mut steady = 0;
    for _ in 0..MAX_SAMPLES {
        sleep(SAMPLE_INTERVAL).await;
        let now = rss()?;
        steady = if now > high + STEADY_BYTES { 0 } else { steady + 1 };
        if steady == 0 {
            high = now;
        }
        if steady == STEADY_SAMPLES {
            break;
        }
    }
    rss()
}

/// Returns the resident memory of this process, in bytes.
fn rss() -> Result<u64, Failure> {
    let stats = memory_stats::memory_stats().ok_or("the resident memory is not reported")?;
    Ok(stats.physical_mem as u64)
}
