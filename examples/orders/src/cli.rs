//! The command line. To operate a cluster, use the `duractor` command.

use std::{process::ExitCode, time::Duration};

use duractor::BoxError;
use tracing_subscriber::prelude::*;

use crate::{certs, serve::Serve};

/// An HTTP order service in which each order is a durable entity. It needs no database.
#[derive(clap::Parser)]
#[command(version = duractor_admin::build_info::LONG_VERSION)]
pub enum Cli {
    /// Runs the service until SIGTERM or Ctrl-C.
    Serve(Box<Serve>),
    /// Generates certificates and configurations for a cluster on this machine.
    Certs(certs::Options),
}

impl Cli {
    /// Runs the command on a new runtime, and prints its error.
    pub fn main(self) -> ExitCode {
        let ended = self.run().inspect_err(|error| eprintln!("error: {error}"));
        if ended.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }

    #[tokio::main]
    async fn run(self) -> Result<(), BoxError> {
        let subscriber = tracing_subscriber::registry().with(duractor_admin::log_layer());
        #[cfg(feature = "otlp")]
        let export = crate::otlp::Export::from_environment()?;
        #[cfg(feature = "otlp")]
        let subscriber = subscriber.with(export.as_ref().map(crate::otlp::Export::layer));
        subscriber.init();
        tokio::spawn(return_free_memory());
        match self {
            Self::Serve(serve) => serve.run().await,
            Self::Certs(options) => certs::run(options),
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
