//! The demo, in one program with the `orders` service that it starts.

use std::process::ExitCode;

use clap::Parser;
use orders_lab::demo;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The example `orders`, with the demos that test it.
#[derive(Parser)]
enum Cli {
    /// Runs the service, sends it orders while killing it with SIGKILL, and checks every order.
    Demo(Box<demo::Options>),
    #[command(flatten)]
    Orders(orders::Cli),
}

fn main() -> ExitCode {
    match Cli::parse() {
        Cli::Orders(orders) => orders.main(),
        Cli::Demo(options) => demo::start(&options).unwrap_or_else(|error| {
            let cause = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
            eprintln!("error: {error}{cause}");
            ExitCode::FAILURE
        }),
    }
}
