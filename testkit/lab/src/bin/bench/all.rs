//! `all`: runs every benchmark in sequence.

use clap::Parser;

use crate::{
    cli::{All, Cli},
    perform,
    prelude::*,
};

/// The command line of each benchmark.
const FULL: &[&str] = &[
    "append",
    "append --target entity",
    "append --target entity --entities 1 --writers 256",
    "ask",
    "replay",
    "recover",
    "spawn",
    "open --events 100000,1000000,10000000",
    "soak --seconds 300",
    "append --nodes 3 --writers 1,64,256,1024",
    "commands --during nothing,compaction,split",
    "replay --nodes 3",
    "failover",
    "handoff",
    "rebalance",
    "catchup",
    "idle",
    "admin",
    "backup",
    "standby",
    "project --parts delay,query,memory",
];

const QUICK: &[&str] = &[
    "append --writers 1,64,1024 --seconds 0.5",
    "append --target entity --writers 1,64,1024 --seconds 0.5",
    "append --target entity --entities 1 --writers 256 --seconds 0.5",
    "ask --seconds 0.5",
    "replay --events 100000 --seconds 2",
    "recover --entities 5000",
    "spawn --entities 5000",
    "open --events 100000",
    "soak --seconds 5",
    "append --nodes 3 --writers 1,64 --seconds 0.5",
    "commands --entities 1000 --callers 64 --features all --during full-backup --seconds 0.5",
    "replay --nodes 3 --events 100000 --seconds 2",
    "failover --trials 3 --graceful 2",
    "handoff --moves 8",
    "rebalance --events 2000 --callers 4 --entities 100 --seconds 0.5",
    "catchup --events 20000 --seconds 0.5",
    "idle --seconds 0.5",
    "admin --pairs 2 --window-seconds 0.2",
    "backup --rounds 2 --window-seconds 0.2 --events 20000",
    "standby --seconds 1",
    "project --parts delay,query,memory --events 20000 --entities 100 --seconds 0.5",
];

pub(crate) async fn run(run: &Run, args: &All) -> Result {
    for line in if args.quick { QUICK } else { FULL } {
        let words = std::iter::once("bench").chain(line.split(' '));
        // The lists do not include `all`, so this recursion ends.
        Box::pin(perform(run, &Cli::try_parse_from(words)?.benchmark)).await?;
    }
    Ok(())
}
