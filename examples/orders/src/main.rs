//! The `orders` binary.
//!
//! `orders serve` runs the service. `orders demo` kills the service under load and checks every
//! order. To operate a cluster, use the `duractor` command.

use std::{
    error::Error, io::Write, net::SocketAddr, path::PathBuf, process::ExitCode, time::Duration,
};

use clap::{Parser, error::ErrorKind};
use duractor::config::Loader;
use orders::{Listening, Mode, Outside, certs, demo};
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
            ExitCode::FAILURE
        }
    }
}

/// mimalloc returns free memory only while the program allocates, so an idle node would keep it.
async fn return_free_memory() {
    loop {
        tokio::time::sleep(Duration::from_secs(10)).await;
        mimalloc::collect(true);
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
            tokio::spawn(return_free_memory());
            orders::serve_configured(config, mode, listen, &outside, ready).await?;
        }
        Cli::Certs(options) => certs::run(&options)?,
        Cli::Demo(options) => return demo::run(&options).await,
    }
    Ok(ExitCode::SUCCESS)
}
