//! `orders-lab demo`: runs the service as a child process, sends it orders while killing it with
//! SIGKILL, and checks every acknowledged order over HTTP.
//!
//! | module | contents |
//! |---|---|
//! | [`plan`] | the requests for each order, and the events that they must produce |
//! | [`check`] | comparison with what is found: lost, duplicated or different |
//! | [`load`] | the load generator, and the final check |
//! | `nodes` | the demo's servers, and what it waits for in them |
//! | `crash` | the demo with one server |
//! | `failover` | the same for a cluster |
//! | `buyers` | the checkout workload that runs against the cluster meanwhile |
//! | `cards` | the workload of card payments |
//! | `keep` | servers that stay up under light load, for trying the dashboard |
//! | `rolling` | a rolling restart that clients must not notice |
//! | `disaster` | the loss of all disks, and a restore from the backups |
//! | `reporting` | the check of the table in PostgreSQL |
//! | [`timeline`] | which requests a restore must contain |
//! | [`mock`] | the server of an external service |
//! | [`payments`] | the payment service, and the audit of its charges |
//! | [`receiver`] | the external service that receives the mailer's notices |
//! | [`audit`] | consistency checks of money, stock, notices and invoices |

pub mod audit;
mod buyers;
mod cards;
pub mod check;
mod crash;
mod disaster;
mod failover;
mod keep;
pub mod load;
pub mod mock;
mod nodes;
pub mod payments;
pub mod plan;
pub mod receiver;
mod reporting;
mod rolling;
pub mod timeline;

use std::{path::PathBuf, process::ExitCode};

use clap::{Args, ValueEnum};
use duractor_admin::shutdown_signal;

use self::load::Outcome;
use crate::Result;

/// The scale of the default load. With the full load, unoptimized nodes would miss their timeouts.
const LOAD: u32 = if cfg!(debug_assertions) { 1 } else { 8 };

/// Options of the demo.
#[derive(Args, Debug, Clone)]
pub struct Options {
    /// Number of orders. Each takes about five requests.
    #[arg(long, value_name = "N", default_value_t = 1000 * LOAD, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    orders: u32,
    /// Number of concurrent clients.
    #[arg(long, value_name = "C", default_value_t = 8 * LOAD, value_parser = clap::value_parser!(u32).range(1..=1000))]
    clients: u32,
    /// Number of times the server is killed under load.
    #[arg(long, value_name = "K", default_value_t = 3, value_parser = clap::value_parser!(u32).range(0..=100))]
    kills: u32,
    /// Number of servers: one, or a cluster of three or more, in which case a leader is killed.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// Instead of killing nodes, stop each in turn with SIGTERM and restart it as a newer version
    /// under load. No request may fail. Clients continue until all nodes are restarted, regardless
    /// of --orders. Requires three or more nodes.
    #[arg(long, conflicts_with_all = ["kills", "plant"])]
    rolling: bool,
    /// With --rolling: the executable of the last release, which the nodes run until they are
    /// restarted as this one.
    #[arg(long, value_name = "PROGRAM", requires = "rolling")]
    from: Option<PathBuf>,
    /// With --rolling: drain each node before stopping it and resume it afterwards, as an operator
    /// would.
    #[arg(long, requires = "rolling")]
    drain: bool,
    /// Instead of killing and checking, keep the servers running under light load until Ctrl-C, and
    /// print the address of the dashboard.
    #[arg(long, conflicts_with_all = ["rolling", "plant"])]
    keep: bool,
    /// Instead of killing a leader, kill all nodes under load, delete their data, and restore the
    /// cluster from its backups. The load lasts a few seconds, regardless of --orders. Requires
    /// three or more nodes.
    #[arg(long, conflicts_with_all = ["kills", "rolling", "keep", "plant"])]
    disaster: bool,
    /// With --disaster: an empty backup location, such as s3://bucket/prefix. The backups stay
    /// there. Defaults to a temporary directory.
    #[arg(long, value_name = "URL", requires = "disaster")]
    backup_url: Option<String>,
    /// With --disaster: encrypt the data and the backups with the key in this file.
    #[arg(long, value_name = "FILE", requires = "disaster")]
    key_file: Option<PathBuf>,
    /// Also keep the table orders_demo.orders in this PostgreSQL database, and check it. The
    /// schemas orders_demo and orders_demo_v1 are dropped first.
    #[arg(long, value_name = "URL")]
    postgres: Option<String>,
    /// Store all events and snapshots in this PostgreSQL database instead of on the nodes. The
    /// schema orders_demo_journal is dropped first. Requires three or more nodes.
    #[arg(long, value_name = "URL", conflicts_with_all = ["from", "disaster"])]
    journal_url: Option<String>,
    /// Inject a fault, to show that the check detects it.
    #[arg(long, value_name = "FAULT", hide = true)]
    plant: Option<Plant>,
}

/// A fault that the check must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Plant {
    /// Expects an order that was never placed.
    Lost,
    /// Sends one request twice, with different idempotency keys.
    Doubled,
    /// Makes the cluster's payment service ignore idempotency keys.
    ChargedTwice,
}

/// Runs the demo and prints a report. Returns a failure exit code if anything is lost, duplicated
/// or different.
#[tokio::main]
pub async fn start(options: &Options) -> Result<ExitCode> {
    duractor_admin::init_logging();
    if options.nodes < 3 && (options.rolling || options.disaster || options.journal_url.is_some()) {
        return Err("--rolling, --disaster and --journal-url need --nodes 3 or more".into());
    }
    tokio::select! {
        biased;
        // Dropping the run kills the servers and removes their directory.
        () = shutdown_signal()? => {
            println!("\nThe servers were stopped and their data removed.");
            if options.keep { Ok(ExitCode::SUCCESS) } else { Err("interrupted".into()) }
        }
        code = run(options) => code,
    }
}

async fn run(options: &Options) -> Result<ExitCode> {
    reporting::prepare(options).await?;
    if options.keep {
        return keep::run(options).await.map(|()| ExitCode::SUCCESS);
    }
    let fate = match (options.rolling, options.disaster) {
        (true, _) => "Each server is restarted",
        (_, true) => "All servers are destroyed",
        _ => "The server is killed",
    };
    println!("An HTTP order service with durable entities. {fate} under load.\n");
    let outcome = match options.nodes {
        1 => crash::run(options).await?,
        2 => {
            return Err(
                "two nodes are less available than one, because a quorum needs both; use 1, \
                         or 3 or more"
                    .into(),
            );
        }
        _ => failover::run(options).await?,
    };
    report(&outcome, options);
    Ok(if outcome.found.is_clean() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn report(outcome: &Outcome, options: &Options) {
    let Outcome { sent, acknowledged, took, back, found } = outcome;
    let rate = *acknowledged as f64 / took.as_secs_f64();
    let row = |what: &str, text: String| println!("  {what:<24} {text}");
    println!();
    row("requests sent", format!("{sent}, by {} concurrent clients", options.clients));
    let what = match (options.rolling, options.disaster) {
        (true, _) => "restarts and pauses",
        (_, true) => "duplicates",
        _ => "kills",
    };
    row("acknowledged", format!("{acknowledged}, at {rate:.0} per second (including {what})"));
    if !back.is_empty() {
        let times = Vec::from_iter(back.iter().map(|time| time.as_millis().to_string()));
        row("recovery after a kill", format!("{} ms", times.join(", ")));
    }
    row("orders checked", format!("{}, with {} events", found.orders, found.events));
    row("lost", found.lost.to_string());
    row("doubled", found.doubled.to_string());
    if found.different > 0 {
        row("other differences", found.different.to_string());
    }
    println!();
    for example in &found.examples {
        println!("  {example}");
    }
    if found.is_clean() && options.disaster {
        println!("Both restores are exact, and after the resending every write is present once.");
    } else if found.is_clean() {
        println!("Every acknowledged write is present exactly once.");
    } else {
        println!("FAILED: the demo found the problems above.");
    }
}
