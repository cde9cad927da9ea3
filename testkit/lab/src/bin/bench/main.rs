//! `bench`: measures Duractor's performance on this machine, relative to its disk.
//!
//! Each module uses only those listed above it:
//!
//! | module | contents |
//! |---|---|
//! | `tool` | the parts that `crash` shares |
//! | `cli` | the command line; its `--help` describes what each benchmark measures |
//! | `report` | results as a table or as JSON lines |
//! | `latency` | latency histograms |
//! | `system` | resident memory, the page cache and file system types |
//! | `probe` | the disk's raw rate of writes with fdatasync |
//! | `run` | context shared by all benchmarks: directory, report, progress bars and probe |
//! | `prelude` | the imports that most of the following modules need |
//! | `load` | opening and filling a log |
//! | `entity` | the entity used by the benchmarks, and a node that hosts it |
//! | `in_process` | nodes and clusters in this process |
//! | `append`, `ask`, `replay`, `recover`, `files`, `scale`, `spawn`, `backlog`, `steps`, `instructions`, `open`, `soak`, `admin`, `backup`, `standby`, `project/` | one benchmark each |
//! | `cluster/` | benchmarks on clusters of real processes |
//! | `all` | runs every benchmark in sequence |
//! | `draw`, `chart` | charts of the results |

mod admin;
mod all;
mod append;
mod ask;
mod backlog;
mod backup;
mod chart;
mod cli;
mod cluster;
mod draw;
mod entity;
mod files;
mod in_process;
mod instructions;
mod latency;
mod load;
mod open;
mod prelude;
mod probe;
mod project;
mod recover;
mod replay;
mod report;
mod run;
mod scale;
mod soak;
mod spawn;
mod standby;
mod steps;
mod system;
mod tool;

use std::{path::Path, process::ExitCode};

use clap::Parser;

use cli::{Benchmark, Child, Cli};
use run::Run;
use tool::Failure;

/// The allocator that docs/reference/performance.md recommends for services. With glibc's, a busy node spends
/// a tenth of its time allocating.
#[cfg(not(feature = "system-allocator"))]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let cli = Cli::parse();
    tool::exit_code(match &cli.benchmark {
        Benchmark::Child(child) => tool::run_child(measure_as_child(child)),
        Benchmark::Node { config } => tool::run_child(cluster::node(config)),
        Benchmark::Chart(args) => chart::run(args).map(|()| ExitCode::SUCCESS),
        _ => {
            let parent = cli.common.dir.as_deref().unwrap_or(Path::new("target"));
            tool::run_in_dir(parent, async |dir| measure(&cli, parent, dir).await)
        }
    })
}

/// Runs the selected benchmark in `dir`, which is below `parent`.
async fn measure(cli: &Cli, parent: &Path, dir: &Path) -> Result<ExitCode, Failure> {
    if system::is_memory(parent) {
        eprintln!(
            "bench: {} is on tmpfs, where fsync is free, so write results are meaningless; use \
             --dir to choose a directory on a disk",
            parent.display()
        );
    }
    let quick = matches!(&cli.benchmark, Benchmark::All(args) if args.quick);
    let probe_seconds = if quick { 0.1 } else { cli.common.probe_seconds };
    let run = Run::new(dir.to_owned(), cli.common.json || cli.common.record, probe_seconds);
    if cli.common.record {
        run.print_machine()?;
    }
    perform(&run, &cli.benchmark).await.map(|()| ExitCode::SUCCESS)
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
        Benchmark::Scale(args) => scale::run(run, args).await,
        Benchmark::Files(args) => files::run(run, args).await,
        Benchmark::Recover(args) => recover::run(run, args).await,
        Benchmark::Spawn(args) => spawn::run(run, args).await,
        Benchmark::Backlog(args) => backlog::run(run, args).await,
        Benchmark::Steps(args) => steps::run(run, args).await,
        Benchmark::Instructions(args) => instructions::run(run, args).await,
        Benchmark::Open(args) => open::run(run, args).await,
        Benchmark::Soak(args) => soak::run(run, args).await,
        Benchmark::Admin(args) => admin::run(run, args).await,
        Benchmark::Backup(args) => backup::run(run, args).await,
        Benchmark::Standby(args) => standby::run(run, args).await,
        Benchmark::Project(args) => project::run(run, args).await,
        Benchmark::All(args) => all::run(run, args).await,
        Benchmark::Commands(args) => cluster::commands::run(run, args).await,
        Benchmark::Steady(args) => cluster::steady::run(run, args).await,
        Benchmark::Broker(args) => cluster::broker::run(run, args).await,
        Benchmark::Compare(args) => cluster::compare::run(run, args).await,
        Benchmark::Failover(args) => cluster::failover::run(run, args).await,
        Benchmark::Handoff(args) => cluster::handoff::run(run, args).await,
        Benchmark::Rebalance(args) => cluster::rebalance::run(run, args).await,
        Benchmark::Tier(args) => cluster::tier::run(run, args).await,
        Benchmark::Catchup(args) => cluster::catchup::run(run, args).await,
        Benchmark::Idle(args) => cluster::idle::run(run, args).await,
        Benchmark::Chart(_) | Benchmark::Child(_) | Benchmark::Node { .. } => Ok(()),
    }
}

async fn measure_as_child(child: &Child) -> Result<(), Failure> {
    match child {
        Child::Spawn { folder, entities } => spawn::child(folder, *entities).await,
        Child::Primary { folder, address, nodes, seconds } => {
            standby::child(folder, *address, *nodes, *seconds).await
        }
        Child::Restore { folder } => backup::child(folder).await,
        Child::Project { folder, events, entities, encrypt } => {
            project::child(folder, (*events, *entities), *encrypt != 0).await
        }
        Child::Instructions => instructions::child(),
        Child::Open { folder } => open::child(folder).await,
    }
}
