//! The `devices` binary. See the library documentation or `--help`.

use std::{io::IsTerminal, process::ExitCode};

use clap::Parser;
use devices::measure::{Options, run};
use tokio::time::Instant;
use tracing_subscriber::EnvFilter;

#[tokio::main]
async fn main() -> ExitCode {
    let begun = Instant::now();
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("error"));
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    let log = log.with_ansi(std::io::stderr().is_terminal());
    // Otherwise, failing to write a log line, as on a full disk, panics at the logging call.
    log.log_internal_errors(false).init();
    match run(&Options::parse(), begun).await {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}
