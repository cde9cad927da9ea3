//! `crash`: repeatedly kills a writing process with SIGKILL and checks for lost data.
//!
//! ```text
//! parent ── starts ──▶ worker: opens the directory, writes, prints acknowledgements ─┐
//!   ▲                                                                                │ pipe
//!   └── kills it within 200 ms, drains the pipe, opens the directory itself,
//!       and compares its contents with the acknowledgements; then the next trial
//! ```
//!
//! Each module uses only those listed above it:
//!
//! | module | contents |
//! |---|---|
//! | `cli` | the command line |
//! | `findings` | counts and descriptions of violations |
//! | `mark` | self-describing payloads |
//! | `lines` | the worker's output format |
//! | `place` | log settings and entity ids of a data directory |
//! | `streams` | journal target: the expected state and its comparison |
//! | `journal` | journal target: the worker writes, and the parent reads |
//! | `commands` | entity target: the expected state and its comparison |
//! | `entity` | entity target: the worker writes, and the parent retries and reads |
//! | `trials` | the trial loop that all scenarios share, and its report |
//! | `single_node` | the parent process: start, kill, verify |
//! | `transfer/`, `replicated/` | the same on clusters of real processes, for transfers between entities and for the journal |

mod cli;
mod commands;
mod entity;
mod faults;
mod findings;
mod journal;
mod lines;
mod mark;
mod order;
mod place;
mod replicated;
mod single_node;
mod streams;
mod transfer;
mod transfer_order;
mod trials;

use std::{error::Error, fs, io, path::Path, process::ExitCode, time::Duration};

use clap::Parser;
use duractor_testkit::process::wire::NodeConfig;
use tokio::signal::unix::{SignalKind, signal};

use cli::{Args, Mode, Scenario, Target, Worker};
use replicated::trials::JournalCluster;
use single_node::SingleNode;
use transfer::trials::TransferCluster;

/// An error that aborts the program.
type Failure = Box<dyn Error + Send + Sync>;

fn main() -> ExitCode {
    let args = Args::parse();
    let result = match &args.mode {
        Some(Mode::Worker(worker)) => work(worker),
        Some(Mode::Node { config }) => serve(config),
        None => run_parent(&args),
    };
    result.unwrap_or_else(|failure| {
        eprintln!("crash: {failure}");
        ExitCode::FAILURE
    })
}

/// Runs the worker, which writes until it is killed.
fn work(worker: &Worker) -> Result<ExitCode, Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        match worker.target {
            Target::Journal => journal::work(worker).await,
            Target::Entity => entity::work(worker).await,
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Runs a cluster node until the parent process exits.
fn serve(config: &str) -> Result<ExitCode, Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        match serde_json::from_str::<NodeConfig>(config)?.whole {
            None => replicated::node::run(config).await,
            Some(_) => transfer::host::run(config).await,
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Runs the trials. The working directory is removed only after the runtime has shut down, which
/// also stops the worker and any other writer, even after Ctrl-C.
fn run_parent(args: &Args) -> Result<ExitCode, Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    fs::create_dir_all(&args.dir)?;
    let work_dir = tempfile::Builder::new().prefix("crash-").tempdir_in(&args.dir)?;
    let code = runtime.block_on(async {
        let mut terminated = signal(SignalKind::terminate())?;
        tokio::select! {
            biased;
            result = trials(args, work_dir.path()) => result,
            _ = tokio::signal::ctrl_c() => Ok(ExitCode::from(130)),
            _ = terminated.recv() => Ok(ExitCode::from(143)),
        }
    });
    runtime.shutdown_timeout(Duration::from_secs(10));
    let path = work_dir.keep();
    for _ in 0..1000 {
        match fs::remove_dir_all(&path) {
            // A killed worker may not have exited yet.
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => break,
            Err(error) => {
                eprintln!("crash: failed to remove {}: {error}", path.display());
                break;
            }
            Ok(()) => {}
        }
    }
    code
}

async fn trials(args: &Args, dir: &Path) -> Result<ExitCode, Failure> {
    match (args.nodes, args.scenario) {
        (1, Scenario::Write) => trials::run::<SingleNode>(args, dir).await,
        (1, _) => Err("the transfer scenario requires a cluster; use --nodes 3".into()),
        (_, Scenario::Transfer) => trials::run::<TransferCluster>(args, dir).await,
        _ if args.target == Target::Entity => {
            let message = "--target entity requires a single node; clusters are tested with \
                           --target journal";
            Err(message.into())
        }
        _ => trials::run::<JournalCluster>(args, dir).await,
    }
}
