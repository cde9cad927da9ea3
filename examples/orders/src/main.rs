//! The `orders` binary.
//!
//! `orders serve` runs the service. `orders nodes` and the commands after it are for operating a
//! cluster. `orders demo` kills the service under load and checks every order.

use std::{
    error::Error, fmt::Display, io::IsTerminal, net::SocketAddr, path::PathBuf, process::ExitCode,
};

use clap::Parser;
use orders::{
    Outside, certs, demo,
    operator::{self, Asked, Change, Lead, OperatorError},
};
use tracing_subscriber::EnvFilter;

/// An HTTP order service in which each order is a durable entity. It needs no database.
#[derive(Parser)]
#[command(version)]
enum Cli {
    /// Runs the service until SIGTERM or Ctrl-C.
    Serve {
        /// Directory for all data. Created if necessary.
        #[arg(long, value_name = "DIR", default_value = "orders-data")]
        data: PathBuf,
        /// Address to listen on. Port 0 selects a free port.
        #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:8080")]
        listen: SocketAddr,
        /// Run as a cluster node with this TOML configuration file, which also sets the data
        /// directory.
        #[arg(long, value_name = "FILE", conflicts_with = "data")]
        config: Option<PathBuf>,
        /// Create a new cluster with this node as its first member. Use this once, on one node.
        #[arg(long, requires = "config")]
        bootstrap: bool,
        #[command(flatten)]
        outside: Outside,
    },
    /// Generates certificates and configurations for a cluster on this machine.
    Certs(certs::Options),
    /// Shows the nodes of a cluster: the shards that each leads, which nodes are drained, and which
    /// shards are moving.
    Nodes {
        /// HTTP URL of any node of the cluster.
        #[arg(long, value_name = "URL", value_parser = operator::url)]
        at: String,
    },
    /// Moves all leaderships off a node until it is resumed, even across restarts. Returns when the
    /// node is safe to stop.
    Drain(Change),
    /// Moves all of a node's replicas to other nodes, and returns when they are copied. Then stop
    /// and remove the node, or resume it to move everything back.
    Decommission(Change),
    /// Returns a drained or decommissioned node to service.
    Resume(Change),
    /// Permanently removes a node that is down from the cluster. Its disk must never be used again.
    /// Rejected if any shard would be left without a quorum.
    Remove(Change),
    /// Shows which shards would be moved between nodes now, and why. Moves nothing.
    Plan {
        /// Show what would be moved if this node were decommissioned.
        #[arg(long, value_name = "N")]
        without: Option<u32>,
        /// HTTP URL of any node of the cluster.
        #[arg(long, value_name = "URL", value_parser = operator::url)]
        at: String,
    },
    /// Pauses rebalancing until `unpause`, even across restarts. Moves in progress are finished.
    /// Nodes can still be drained and decommissioned, but nodes that are down are not replaced.
    Pause(Asked),
    /// Like `pause`, but also drops replicas that are being copied.
    Cancel(Asked),
    /// Resumes rebalancing after `pause` or `cancel`.
    Unpause(Asked),
    /// Makes a node the preferred leader of a shard of which it has a replica. The node does not
    /// lead while it is drained, unhealthy or lagging, and gets the shard only when rebalancing is
    /// not held back.
    Move(Lead),
    /// Makes a stopped node the only member of a new cluster, after most nodes have permanently
    /// lost their disks. Data that is not on its own disk IS LOST, even if another node has it.
    /// Nodes that were only cut off must not run meanwhile, and must never run with their old disks
    /// again. Copy the data directory first.
    Force {
        /// TOML configuration file of the surviving node.
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// The cluster name and node number, such as orders/2, to confirm the operation on this
        /// node.
        #[arg(long, value_name = "CLUSTER/NODE")]
        confirm: String,
    },
    /// Runs the service, sends it orders while killing it with SIGKILL, and checks every order.
    Demo(demo::Options),
}

/// Default log filter, overridden by `RUST_LOG`. The libraries report a node that is down many
/// times per second, whereas Duractor reports it once.
const LOG: &str = "info,openraft=error,ractor_cluster=error";

#[tokio::main]
async fn main() -> ExitCode {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(LOG));
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    let log = log.with_ansi(std::io::stderr().is_terminal());
    // Otherwise, failing to write a log line, as on a full disk, panics at the logging call.
    log.log_internal_errors(false).init();
    match run(Cli::parse()).await {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error}");
            let operators = error.downcast_ref::<OperatorError>();
            operators.map_or(ExitCode::FAILURE, OperatorError::exit_code)
        }
    }
}

async fn run(cli: Cli) -> Result<ExitCode, Box<dyn Error>> {
    match cli {
        Cli::Serve { data, listen, config, bootstrap, outside } => {
            let ready = |address| println!("listening on http://{address}");
            match config {
                None => orders::serve(&data, listen, &outside, ready).await?,
                Some(config) => {
                    orders::serve_member(&config, bootstrap, listen, &outside, ready).await?;
                }
            }
            Ok(ExitCode::SUCCESS)
        }
        Cli::Certs(options) => {
            certs::run(&options)?;
            Ok(ExitCode::SUCCESS)
        }
        Cli::Drain(change) => {
            operator::drain(&change).await?;
            println!("node {} leads no shards and is safe to stop", change.node);
            Ok(ExitCode::SUCCESS)
        }
        Cli::Decommission(change) => {
            operator::decommission(&change).await?;
            println!("node {} has no replicas left: stop it, then remove it", change.node);
            Ok(ExitCode::SUCCESS)
        }
        Cli::Resume(change) => {
            operator::resume(&change).await?;
            println!("node {} is back in service and will regain its leaderships", change.node);
            Ok(ExitCode::SUCCESS)
        }
        Cli::Remove(change) => {
            operator::remove(&change).await?;
            println!("node {} was removed from the cluster", change.node);
            Ok(ExitCode::SUCCESS)
        }
        Cli::Nodes { at } => show(&operator::nodes(&at).await?),
        Cli::Plan { without, at } => show(&operator::plan(&at, without).await?),
        Cli::Pause(asked) => show(&operator::pause(&asked).await?),
        Cli::Cancel(asked) => show(&operator::cancel(&asked).await?),
        Cli::Unpause(asked) => show(&operator::unpause(&asked).await?),
        Cli::Move(lead) => show(&operator::lead(&lead).await?),
        Cli::Force { config, confirm } => show(&operator::force(&config, &confirm).await?),
        Cli::Demo(options) => demo::run(&options).await,
    }
}

/// Prints a value whose `Display` output includes its own line endings.
fn show(what: &dyn Display) -> Result<ExitCode, Box<dyn Error>> {
    print!("{what}");
    Ok(ExitCode::SUCCESS)
}
