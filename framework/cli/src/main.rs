//! The `duractor` command, for operating Duractor nodes and clusters.

// Each module imports only those before it: text, parse, describe, failure, output, connection,
// client, doctor, local, remote, commands, help.

mod client;
mod commands;
mod connection;
mod describe;
mod doctor;
mod failure;
mod help;
mod local;
mod output;
mod parse;
mod remote;
mod text;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches};

use crate::{
    commands::Cli,
    failure::{Exit, Result},
    output::Output,
};

fn main() -> ExitCode {
    let matches = help::grouped(Cli::command()).try_get_matches();
    let cli = match matches.and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => cli,
        Err(error) => return usage(&error),
    };
    let out = Output::new(cli.json);
    match run(cli, &out) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            out.failure(&failure);
            ExitCode::from(failure.exit as u8)
        }
    }
}

fn run(cli: Cli, out: &Output) -> Result {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Exit::Failed.because(error))?;
    let result = runtime.block_on(cli.run(out));
    // A name lookup that has timed out must not delay the exit.
    runtime.shutdown_background();
    result.and(out.finish())
}

/// Prints the help, the version or a usage error.
fn usage(error: &clap::Error) -> ExitCode {
    if !error.use_stderr() {
        // The reader may have closed the pipe.
        let _ = error.print();
        return ExitCode::SUCCESS;
    }
    let text = error.render().to_string();
    if std::env::args_os().any(|argument| argument == "--json") {
        Output::new(true).failure(&Exit::Usage.because(text.trim_start_matches("error: ").trim()));
    } else {
        output::report(&text);
    }
    ExitCode::from(Exit::Usage as u8)
}
