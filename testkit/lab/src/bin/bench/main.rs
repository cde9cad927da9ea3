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
//! | `system` | resident memory, CPU time and file system types |
//! | `probe` | the disk's raw rate of writes with fdatasync |
//! | `run` | context shared by all benchmarks: directory, report, progress bars and probe |
//! | `prelude` | the imports that most of the following modules need |
//! | `load` | opening a log, and the events to write |
//! | `entity` | the entity used by the benchmarks, and a node that hosts it |
//! | `in_process` | nodes and clusters in this process |
//! | `append`, `files`, `spawn`, `requests`, `chats`, `sql`, `instructions`, `admin`, `backup` | one benchmark each |
//! | `cluster/` | benchmarks on clusters of real processes |
//! | `draw`, `chart` | charts of the results |

mod admin;
mod append;
mod backup;
mod chart;
mod chats;
mod cli;
mod cluster;
mod draw;
mod entity;
mod files;
mod in_process;
mod instructions;
mod latency;
mod load;
mod prelude;
mod probe;
mod report;
mod requests;
mod run;
mod spawn;
mod sql;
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
    let run =
        Run::new(dir.to_owned(), cli.common.json || cli.common.record, cli.common.probe_seconds);
    if cli.common.record {
        run.print_machine()?;
    }
    perform(&run, &cli.benchmark).await.map(|()| ExitCode::SUCCESS)
}

async fn perform(run: &Run, benchmark: &Benchmark) -> Result<(), Failure> {
    match benchmark {
        Benchmark::Append(args) if args.cluster.nodes > 1 && (args.encrypt || args.compress) => {
            Err("--encrypt and --compress work only with one node".into())
        }
        Benchmark::Append(args) if args.cluster.nodes > 1 => cluster::append::run(run, args).await,
        Benchmark::Append(args) => append::run(run, args).await,
        Benchmark::Files(args) => files::run(run, args).await,
        Benchmark::Spawn(args) => spawn::run(run, args).await,
        Benchmark::Requests(args) => requests::run(run, args).await,
        Benchmark::Sql(args) => sql::run(run, args).await,
        Benchmark::Chats(args) => chats::run(run, args).await,
        Benchmark::Instructions(args) => instructions::run(run, args).await,
        Benchmark::Admin(args) => admin::run(run, args).await,
        Benchmark::Backup(args) => backup::run(run, args).await,
        Benchmark::Commands(args) => cluster::commands::run(run, args).await,
        Benchmark::Steady(args) => cluster::steady::run(run, args).await,
        Benchmark::Broker(args) => cluster::broker::run(run, args).await,
        Benchmark::Compare(args) => cluster::compare::run(run, args).await,
        Benchmark::Failover(args) => cluster::failover::run(run, args).await,
        Benchmark::Handoff(args) => cluster::handoff::run(run, args).await,
        Benchmark::Idle(args) => cluster::idle::run(run, args).await,
        Benchmark::Chart(_) | Benchmark::Child(_) | Benchmark::Node { .. } => Ok(()),
    }
}

async fn measure_as_child(child: &Child) -> Result<(), Failure> {
    match child {
        Child::Spawn { folder, entities } => spawn::child(folder, *entities).await,
        Child::Restore { folder } => backup::child(folder).await,
        Child::Instructions => instructions::child(),
    }
}
