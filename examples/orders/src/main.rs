//! The `orders` binary.
//!
//! `orders serve` runs the service. `orders nodes` and the commands after it are for operating a
//! cluster. `orders demo` kills the service under load and checks every order.

use std::{error::Error, io::Write, net::SocketAddr, path::PathBuf, process::ExitCode};

use clap::{Parser, error::ErrorKind};
use duractor::config::Loader;
use orders::{
    Listening, Mode, Outside, certs, demo,
    operator::{self, Asked, Change, Lead, OperatorError},
};
use tracing_subscriber::prelude::*;

/// A busy node spends about 15% of its CPU time in the default allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// An HTTP order service in which each order is a durable entity. It needs no database.
#[derive(Parser)]
#[command(version = duractor_admin::build_info::LONG_VERSION)]
#[allow(clippy::large_enum_variant, reason = "there is only one value")]
enum Cli {
    /// Runs the service until SIGTERM or Ctrl-C.
    Serve {
        /// Directory for all data. Created if necessary. Defaults to node.data_dir if that is set,
        /// and otherwise to orders-data.
        #[arg(long, value_name = "DIR")]
        data: Option<PathBuf>,
        /// Address to listen on. Port 0 selects a free port.
        #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:8080")]
        listen: SocketAddr,
        /// Run as a cluster node with this TOML configuration file, which also sets the data
        /// directory. DURACTOR_CONFIG, or DURACTOR_* variables alone, can configure the node too.
        #[arg(long, value_name = "FILE", conflicts_with = "data")]
        config: Option<PathBuf>,
        /// Create a new cluster with this node as its first member. Use this once, on one node.
        #[arg(long)]
        bootstrap: bool,
        /// Serve the admin API, the dashboard and the metrics on this address. Set
        /// DURACTOR_ADMIN_TOKEN to a token with all rights.
        #[arg(long, value_name = "ADDR")]
        admin: Option<String>,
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

#[tokio::main]
async fn main() -> ExitCode {
    let subscriber = tracing_subscriber::registry().with(duractor_admin::log_layer());
    #[cfg(feature = "otlp")]
    let export = match orders::otlp::Export::from_environment() {
        Ok(export) => export,
        Err(error) => {
            eprintln!("error: cannot export traces: {error}");
            return ExitCode::FAILURE;
        }
    };
    #[cfg(feature = "otlp")]
    let subscriber = subscriber.with(export.as_ref().map(orders::otlp::Export::layer));
    subscriber.init();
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
        Cli::Serve { data, listen, config: file, bootstrap, admin, outside } => {
            let mut loader = file.iter().fold(Loader::new(), Loader::file).environment();
            if let Some(admin) = admin {
                loader = loader.set("admin.listen", admin);
            }
            let mut config = loader.load()?;
            let mode = match (config.is_clustered(), bootstrap) {
                (true, true) => Mode::Bootstrap,
                (true, false) => Mode::Member,
                (false, true) => {
                    let message = "--bootstrap needs a cluster's configuration: pass --config, or \
                                   set DURACTOR_CONFIG or the DURACTOR_* variables\n";
                    clap::Error::raw(ErrorKind::MissingRequiredArgument, message).exit()
                }
                (false, false) => Mode::Standalone,
            };
            let is_unset =
                mode == Mode::Standalone && config.origin("node.data_dir") == Some("default");
            if let Some(data) = data.or(is_unset.then(|| "orders-data".into())) {
                config.node.data_dir = data;
            }
            let scheme =
                if config.admin.tls_cert.as_os_str().is_empty() { "http" } else { "https" };
            let ready = |Listening { service, admin }| {
                // One write, because a reader may close the pipe after the first line.
                let admin = admin.map(|address| format!("admin on {scheme}://{address}\n"));
                let lines = format!("listening on http://{service}\n{}", admin.unwrap_or_default());
                let _ = std::io::stdout().write_all(lines.as_bytes());
            };
            orders::serve_configured(config, mode, listen, &outside, ready).await?;
        }
        Cli::Certs(options) => certs::run(&options)?,
        Cli::Drain(change) => {
            operator::drain(&change).await?;
            println!("node {} leads no shards and is safe to stop", change.node);
        }
        Cli::Decommission(change) => {
            operator::decommission(&change).await?;
            println!("node {} has no replicas left: stop it, then remove it", change.node);
        }
        Cli::Resume(change) => {
            operator::resume(&change).await?;
            println!("node {} is back in service and will regain its leaderships", change.node);
        }
        Cli::Remove(change) => {
            operator::remove(&change).await?;
            println!("node {} was removed from the cluster", change.node);
        }
        Cli::Nodes { at } => print!("{}", operator::nodes(&at).await?),
        Cli::Plan { without, at } => print!("{}", operator::plan(&at, without).await?),
        Cli::Pause(asked) => print!("{}", operator::pause(&asked).await?),
        Cli::Cancel(asked) => print!("{}", operator::cancel(&asked).await?),
        Cli::Unpause(asked) => print!("{}", operator::unpause(&asked).await?),
        Cli::Move(lead) => print!("{}", operator::lead(&lead).await?),
        Cli::Force { config, confirm } => print!("{}", operator::force(&config, &confirm).await?),
        Cli::Demo(options) => return demo::run(&options).await,
    }
    Ok(ExitCode::SUCCESS)
}
