//! Runs each stage in its own process and reports the results.

use std::{
    env, fmt,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use clap::{Parser, ValueEnum, value_parser};
use duractor::link::dev::free_addresses;
use serde::Serialize;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
    signal::ctrl_c,
    time::Instant,
};

use crate::{
    nodes::Failure,
    stage::{Measured, Stage, Task},
};

/// Measures the memory use of many durable device entities, few of them in memory, and how long a
/// killed node takes to serve them again.
#[derive(Parser, Debug, Clone)]
#[command(version)]
pub struct Options {
    /// Number of devices.
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = number(10_000_000))]
    entities: u64,
    /// Number of devices that report often and should stay in memory.
    #[arg(long, value_name = "M", default_value_t = 10_000, value_parser = number(1_000_000))]
    active: u64,
    /// Number of devices to query after the restart.
    #[arg(long, value_name = "S", default_value_t = 1000, value_parser = number(1_000_000))]
    sample: u64,
    /// Number of nodes. More than one runs a cluster in one process.
    #[arg(long, value_name = "K", default_value_t = 1, value_parser = value_parser!(u16).range(1..=5))]
    nodes: u16,
    /// Seconds without a report after which a device is marked as silent.
    #[arg(long, value_name = "SECONDS", default_value_t = 86_400, value_parser = number(31_536_000))]
    silent_after: u64,
    /// Directory in which a data subdirectory is created and removed at the end. Defaults to the
    /// system's temporary directory.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    /// Run a single stage in this process.
    #[arg(long, hide = true, requires = "folder")]
    stage: Option<Stage>,
    #[arg(long, hide = true)]
    folder: Option<PathBuf>,
    #[arg(long, hide = true, value_delimiter = ',')]
    addresses: Vec<SocketAddr>,
}

fn number(max: u64) -> clap::builder::RangedU64ValueParser<u64> {
    value_parser!(u64).range(1..=max)
}

/// Results of a measurement.
#[derive(Debug, Clone, Serialize)]
pub struct Outcome {
    /// Number of devices.
    pub entities: u64,
    /// Number of nodes.
    pub nodes: u16,
    /// Devices created per second, each with its first reading and its reminder.
    pub created_per_s: f64,
    /// Subsequent readings per second from the active devices.
    pub reports_per_s: f64,
    /// Devices in memory after all were created.
    pub active_created: usize,
    /// Milliseconds from process start, on the data directory of a killed process, until the node
    /// was up.
    pub up_ms: f64,
    /// Milliseconds from process start until the whole sample had replied.
    pub served_ms: f64,
    /// Number of devices in the sample.
    pub sample: u64,
    /// Devices in memory after the active ones were queried.
    pub active: usize,
    /// Bytes of memory per passive device: its reminder, and its bookkeeping in the log and the
    /// snapshot store.
    pub passive_bytes: f64,
    /// Additional bytes of memory per active device.
    pub active_bytes: f64,
    /// Resident memory of a process without devices.
    pub rss_empty: u64,
    /// Resident memory with all devices, of which only the sample is active.
    pub rss_served: u64,
    /// Resident memory with the active devices loaded.
    pub rss_active: u64,
    /// Number of devices whose state differed from what was acknowledged.
    pub wrong: u64,
}

/// Runs the measurement and prints the result. Returns whether every checked device had its
/// acknowledged state.
///
/// # Errors
///
/// Returns an error if a stage fails or the data directory cannot be written.
pub async fn run(options: &Options, begun: Instant) -> Result<bool, Failure> {
    if let (Some(stage), Some(dir)) = (options.stage, &options.folder) {
        options.task(dir).run(stage, begun).await?;
        return Ok(true);
    }
    let outcome = tokio::select! {
        biased;
        outcome = options.measure() => outcome?,
        // Dropping the measurement kills its processes and removes its directory.
        _ = ctrl_c() => return Err("interrupted".into()),
    };
    match options.json {
        true => println!("{}", serde_json::to_string(&outcome)?),
        false => println!("{outcome}"),
    }
    Ok(outcome.wrong == 0)
}

impl Options {
    fn task(&self, dir: &Path) -> Task {
        let active = self.active.min(self.entities) as usize;
        Task {
            entities: self.entities as usize,
            active,
            sample: self.sample.min(self.entities) as usize,
            silent_after: Duration::from_secs(self.silent_after),
            folder: dir.to_owned(),
            addresses: self.addresses.clone(),
        }
    }

    async fn measure(&self) -> Result<Outcome, Failure> {
        let mut builder = tempfile::Builder::new();
        let builder = builder.prefix("duractor-devices-");
        let dir = match &self.data {
            Some(data) => builder.tempdir_in(data)?,
            None => builder.tempdir()?,
        };
        let addresses =
            if self.nodes > 1 { free_addresses(self.nodes.into())? } else { Vec::new() };
        let stage =
            async |stage, name: &str| self.stage(stage, &dir.path().join(name), &addresses).await;
        let empty = stage(Stage::Empty, "empty").await?;
        let created = stage(Stage::Create, "devices").await?;
        let served = stage(Stage::Serve, "devices").await?;
        Ok(self.outcome(&empty, &created, &served))
    }

    fn outcome(&self, empty: &Measured, created: &Measured, served: &Measured) -> Outcome {
        let sample = self.sample.min(self.entities);
        let grown = |from: u64, to: u64, by: f64| (to as f64 - from as f64) / by.max(1.0);
        // The sample is active in both measurements.
        let passive = self.entities.saturating_sub(sample) as f64;
        let active = served.active.saturating_sub(served.active_served) as f64;
        Outcome {
            entities: self.entities,
            nodes: self.nodes,
            created_per_s: self.entities as f64 * 1000.0 / (created.served_ms - created.up_ms),
            reports_per_s: created.reports as f64 * 1000.0 / created.reports_ms,
            active_created: created.active_served,
            up_ms: served.up_ms,
            served_ms: served.served_ms,
            sample,
            active: served.active,
            passive_bytes: grown(empty.rss_served, served.rss_served, passive),
            active_bytes: grown(served.rss_served, served.rss_active, active),
            rss_empty: empty.rss_served,
            rss_served: served.rss_served,
            rss_active: served.rss_active,
            wrong: served.wrong,
        }
    }

    /// Runs a stage in its own process and kills the process once it has printed its result.
    /// Killing a node loses no data.
    async fn stage(
        &self,
        stage: Stage,
        dir: &Path,
        addresses: &[SocketAddr],
    ) -> Result<Measured, Failure> {
        let addresses: Vec<_> = addresses.iter().map(SocketAddr::to_string).collect();
        let value = stage.to_possible_value().ok_or("the stage has no name")?;
        let mut command = Command::new(env::current_exe()?);
        command.args(env::args_os().skip(1)).args(["--stage", value.get_name(), "--folder"]);
        command.arg(dir);
        if !addresses.is_empty() {
            command.args(["--addresses", &addresses.join(",")]);
        }
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn()?;
        let stdout = child.stdout.take().ok_or("the stage's stdout is not piped")?;
        let mut line = String::new();
        BufReader::new(stdout).read_line(&mut line).await?;
        child.kill().await?;
        let failed = |error| format!("stage {:?} ended early: {error}", value.get_name());
        Ok(serde_json::from_str(&line).map_err(failed)?)
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mib = |bytes: u64| format!("{:.0} MiB", bytes as f64 / f64::from(1 << 20));
        let nodes = if self.nodes == 1 { "1 node".into() } else { format!("{} nodes", self.nodes) };
        let rows = [
            ("devices", format!("{} on {nodes}", self.entities)),
            (
                "created",
                format!(
                    "{:.0}/s, {} in memory afterwards",
                    self.created_per_s, self.active_created
                ),
            ),
            ("active device readings", format!("{:.0}/s", self.reports_per_s)),
            ("restart after kill", format!("{:.0} ms", self.up_ms)),
            (
                "serving after kill",
                format!("{:.0} ms, for a sample of {}", self.served_ms, self.sample),
            ),
            ("memory without devices", mib(self.rss_empty)),
            (
                "with passive devices",
                format!("{}, {:.0} bytes each", mib(self.rss_served), self.passive_bytes),
            ),
            (
                "with active devices",
                format!(
                    "{} with {} active, {:.0} bytes each",
                    mib(self.rss_active),
                    self.active,
                    self.active_bytes
                ),
            ),
            ("wrong", self.wrong.to_string()),
        ];
        let line = |(what, text): &(&str, String)| format!("  {what:<24} {text}");
        f.write_str(&rows.iter().map(line).collect::<Vec<_>>().join("\n"))
    }
}
