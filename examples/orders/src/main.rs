//! The `orders` binary.

/// A busy node spends about 15% of its CPU time in the default allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    <orders::Cli as clap::Parser>::parse().main()
}
