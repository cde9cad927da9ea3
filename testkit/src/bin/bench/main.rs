//! `bench`: measures Duractor's performance on this machine, relative to its disk.
//!
//! Each module uses only those listed above it:
//!
//! | module | contents |
//! |---|---|
//! | `cli` | the command line; its `--help` describes what each benchmark measures |
//! | `report` | results as a table or as JSON lines |
//! | `latency` | latency histograms |
//! | `system` | resident memory, the page cache and file system types |
//! | `probe` | the disk's raw rate of writes with fdatasync |
//! | `run` | context shared by all benchmarks: directory, report, progress bars and probe |
//! | `load` | opening and filling a log |
//! | `entity` | the entity used by the benchmarks, and a node that hosts it |
//! | `in_process` | nodes and clusters in this process |
//! | `append`, `ask`, `replay`, `recover`, `spawn`, `open`, `soak`, `admin`, `backup`, `standby`, `project/` | one benchmark each |
//! | `cluster/` | benchmarks on clusters of real processes |
//! | `all` | runs every benchmark in sequence |
//! | `draw`, `chart` | charts of the results |

mod admin;
mod all;
mod append;
mod ask;
mod backup;
mod chart;
mod cli;
mod cluster;
mod draw;
mod entity;
mod in_process;
mod latency;
mod load;
mod open;
mod probe;
mod project;
mod recover;
mod replay;
mod report;
mod run;
mod soak;
mod spawn;
mod standby;
mod system;

use std::{path::PathBuf, process::ExitCode, time::Duration};

use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};

use cli::{Benchmark, Child, Cli};
use run::{Failure, Run};

/// The allocator that docs/reference/performance.md recommends for services. With glibc's, a busy node spends
/// a tenth of its time allocating.
#[cfg(not(feature = "system-allocator"))]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let cli = Cli::parse();
    match start(cli) {
        Ok(code) => code,
        Err(failure) => {
            eprintln!("bench: {failure}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the selected benchmark. The working directory is removed only after the runtime has shut
/// down, so nothing is still writing to it, even after Ctrl-C.
fn start(cli: Cli) -> Result<ExitCode, Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    if let Benchmark::Child(child) = &cli.benchmark {
        runtime.block_on(measure_as_child(child))?;
        return Ok(ExitCode::SUCCESS);
    }
    if let Benchmark::Node { config } = &cli.benchmark {
        runtime.block_on(cluster::node(config))?;
        return Ok(ExitCode::SUCCESS);
    }
    if let Benchmark::Chart(args) = &cli.benchmark {
        chart::run(args)?;
        return Ok(ExitCode::SUCCESS);
    }
    let dir = run::dir(cli.common.dir.as_deref())?;
    let code = runtime.block_on(until_stopped(&cli, dir.path().to_owned()));
    runtime.shutdown_timeout(Duration::from_secs(10));
    run::remove(dir);
    code
}

async fn until_stopped(cli: &Cli, dir: PathBuf) -> Result<ExitCode, Failure> {
    let quick = matches!(&cli.benchmark, Benchmark::All(args) if args.quick);
    let probe_seconds = if quick { 0.1 } else { cli.common.probe_seconds };
    let run = Run::new(dir, cli.common.json || cli.common.record, probe_seconds);
    if cli.common.record {
        run.print_machine()?;
    }
    let mut terminated = signal(SignalKind::terminate())?;
    tokio::select! {
        biased;
        result = perform(&run, &cli.benchmark) => result.map(|()| ExitCode::SUCCESS),
        _ = tokio::signal::ctrl_c() => Ok(ExitCode::from(130)),
        _ = terminated.recv() => Ok(ExitCode::from(143)),
    }
}

pub(crate) async fn perform(run: &Run, benchmark: &Benchmark) -> Result<(), Failure> {
    match benchmark {
        Benchmark::Append(args) if args.cluster.nodes > 1 && (args.encrypt || args.compress) => {
            Err("--encrypt and --compress work only with one node".into())
        }
        Benchmark::Append(args) if args.cluster.nodes > 1 => cluster::append::run(run, args).await,
        Benchmark::Append(args) => append::run(run, args).await,
        Benchmark::Ask(args) if args.cluster.nodes > 1 => cluster::ask::run(run, args).await,
        Benchmark::Ask(args) => ask::run(run, args).await,
        Benchmark::Replay(args) if args.cluster.nodes > 1 => cluster::replay::run(run, args).await,
        Benchmark::Replay(args) => replay::run(run, args).await,
        Benchmark::Recover(args) => recover::run(run, args).await,
        Benchmark::Spawn(args) => spawn::run(run, args).await,
        Benchmark::Open(args) => open::run(run, args).await,
        Benchmark::Soak(args) => soak::run(run, args).await,
        Benchmark::Admin(args) => admin::run(run, args).await,
        Benchmark::Backup(args) => backup::run(run, args).await,
        Benchmark::Standby(args) => standby::run(run, args).await,
        Benchmark::Project(args) => project::run(run, args).await,
        Benchmark::All(args) => all::run(run, args).await,
        Benchmark::Compare(args) => cluster::compare::run(run, args).await,
        Benchmark::Failover(args) => cluster::failover::run(run, args).await,
        Benchmark::Handoff(args) => cluster::handoff::run(run, args).await,
        Benchmark::Rebalance(args) => cluster::rebalance::run(run, args).await,
        Benchmark::Catchup(args) => cluster::catchup::run(run, args).await,
        Benchmark::Idle(args) => cluster::idle::run(run, args).await,
        Benchmark::Chart(_) | Benchmark::Child(_) | Benchmark::Node { .. } => Ok(()),
    }
}

async fn measure_as_child(child: &Child) -> Result<(), Failure> {
    match child {
        Child::Spawn { folder: dir, entities } => spawn::child(dir, *entities).await,
        Child::Primary { folder: dir, address, nodes, seconds } => {
            standby::child(dir, *address, *nodes, *seconds).await
        }
        Child::Restore { folder: dir } => backup::child(dir).await,
        Child::Project { folder: dir, events, entities, encrypt } => {
            project::child(dir, (*events, *entities), *encrypt != 0).await
        }
        Child::Open { folder: dir } => open::child(dir).await,
    }
}
