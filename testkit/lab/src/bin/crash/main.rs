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
//! | `tool` | the parts that `bench` shares |
//! | `cli` | the command line |
//! | `findings` | counts and descriptions of violations |
//! | `mark` | self-describing payloads |
//! | `lines` | the worker's output format |
//! | `place` | log settings and entity ids of a data directory |
//! | `prelude` | the imports that most of the following modules need |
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
mod prelude;
mod replicated;
mod single_node;
mod streams;
#[path = "../bench/tool.rs"]
mod tool;
mod transfer;
mod transfer_order;
mod trials;

use std::{path::Path, process::ExitCode};

use clap::Parser;
use cli::{Args, Mode, Scenario, Target, Worker};
use duractor_lab::process::wire::NodeConfig;
use replicated::trials::JournalCluster;
use single_node::SingleNode;
use tool::Failure;
use transfer::trials::TransferCluster;

fn main() -> ExitCode {
    let args = Args::parse();
    tool::exit_code(match &args.mode {
        Some(Mode::Worker(worker)) => tool::run_child(work(worker)),
        Some(Mode::Node { config }) => tool::run_child(serve(config)),
        None => tool::run_in_dir(&args.dir, async |dir| trials(&args, dir).await),
    })
}

/// Runs the worker, which writes until it is killed.
async fn work(worker: &Worker) -> Result<(), Failure> {
    match worker.target {
        Target::Journal => journal::work(worker).await,
        Target::Entity => entity::work(worker).await,
    }
}

/// Runs a cluster node until the parent process exits.
async fn serve(config: &str) -> Result<(), Failure> {
    match serde_json::from_str::<NodeConfig>(config)?.whole {
        None => replicated::node::run(config).await,
        Some(_) => transfer::host::run(config).await,
    }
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
