//! Command-line arguments. The doc comments in this file are the `--help` texts.

use std::path::PathBuf;

use clap::{Parser, Subcommand, ValueEnum};
use duractor_lab::process::wire::NodeConfig;

use crate::tool::nodes;

/// Kills a writing process with SIGKILL at random times, restarts it, and checks for lost data.
///
/// Each trial starts a real process that opens a log and writes from several concurrent tasks:
/// batches of many sizes, several in flight per entity, and deletions. Each acknowledgement is
/// printed to a pipe immediately. The process is killed up to 200 ms after its first output. In one
/// trial out of four, it is instead killed 2 to 15 ms after it starts, while it may still be
/// recovering from the previous kill. Everything is then read back. Acknowledged events must be
/// present exactly once, in order and with their payloads. Unacknowledged batches must be present
/// completely or not at all, at most once, and must stay as they were found. A data directory is
/// reused for several trials, with segments of 64 KiB to 4 MiB, so that kills also interrupt
/// sealing and merging.
///
/// With `--target entity`, the process sends commands with request ids to entities that take
/// snapshots and delete old events. Afterwards, every command without a reply is resent with the
/// same request id, as are some that had a reply. Each command must have taken effect exactly once,
/// and its reply must match its position in the entity's history.
///
/// Data that a killed process passed to the operating system survives, so this tool finds recovery
/// bugs and acknowledgements sent before the write. Acknowledgements sent before the fsync only
/// show on power loss, which the simulated disk tests.
///
/// With `--nodes 3`, each trial injects a fault into a cluster of real processes. Meanwhile,
/// writers in this process write to the leaders of all shards, retrying each batch with its request
/// id until it is acknowledged. The faults are: killing or pausing (SIGSTOP) one node, the leader,
/// a majority or all nodes; wiping a node's disk and replacing the node with its next incarnation;
/// and cutting the network in one or both directions, at a proxy between the nodes, which use
/// mutual TLS. Then all nodes are started and the network is healed. Every entity must accept a
/// write within 15 s, every acknowledged event must be present exactly once, and all replicas must
/// hold the same records at the same positions. `slowest_ms` is the longest time from healing to
/// the last of those writes.
///
/// With `--scenario transfer`, the nodes host entities, and clients on all nodes transfer money
/// between them in transactions under the same faults. Every other cluster consists of complete
/// nodes, which are also drained, stopped and resumed, and whose disks are not wiped. The total
/// must be unchanged at every atomic read of all entities and after each trial, every acknowledged
/// transfer must appear once in each of its entities, and no entity may remain locked. `acked` then
/// counts transfers.
///
/// Exits with status 1 if a check fails.
#[derive(Debug, Parser)]
#[command(name = "crash", version = duractor_admin::build_info::LONG_VERSION)]
#[command(max_term_width = 100, args_conflicts_with_subcommands = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub mode: Option<Mode>,
    /// Number of times to start and kill the process.
    #[arg(long, default_value_t = 100)]
    pub trials: u64,
    /// The layer that the process writes to.
    #[arg(long, value_enum, default_value_t = Target::Journal)]
    pub target: Target,
    /// Number of nodes: 1, or 3 to 7.
    #[arg(long, default_value_t = 1, value_parser = nodes)]
    pub nodes: u32,
    /// The workload to run on a cluster.
    #[arg(long, value_enum, default_value_t = Scenario::Write)]
    pub scenario: Scenario,
    /// Seed that determines the writes and kill times. Defaults to a random value. The same seed
    /// gives the same choices, but operating system timing still varies.
    #[arg(long)]
    pub seed: Option<u64>,
    /// Number of trials per data directory before it is emptied.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    pub rounds: u64,
    /// Working directory. A temporary directory is created in it and removed at the end.
    #[arg(long, default_value = "target")]
    pub dir: PathBuf,
    /// Print the result as one JSON object.
    #[arg(long)]
    pub json: bool,
    /// Plant a bug in the worker to check that it is detected.
    #[arg(long, value_enum, hide = true)]
    pub plant: Option<Plant>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Mode {
    /// Writes until killed. Started by `crash` itself.
    #[command(hide = true)]
    Worker(Worker),
    /// Runs a cluster node. Started by `crash` itself.
    #[command(hide = true)]
    Node { config: String },
}

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Worker {
    /// The data directory.
    pub dir: PathBuf,
    /// Seed of the data directory, which determines the log's settings.
    #[arg(long)]
    pub folder_seed: u64,
    /// Seed of this trial, which determines the writes.
    #[arg(long)]
    pub seed: u64,
    /// Number of this trial, which makes the writes unique.
    #[arg(long)]
    pub run: u32,
    #[arg(long, value_enum)]
    pub target: Target,
    #[arg(long, value_enum)]
    pub plant: Option<Plant>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Target {
    /// The journal directly.
    Journal,
    /// Entities, through the framework.
    Entity,
}

/// The workload to run on a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// Write to all shards.
    Write,
    /// Transfer money between entities in transactions.
    Transfer,
}

/// A planted bug affects one write in this many.
pub(crate) const PLANT_EVERY: u64 = 20;

/// A bug planted in the worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Plant {
    /// Acknowledge some writes without performing them.
    Lose,
    /// Perform some writes twice.
    Duplicate,
    /// Make node 2 omit its last event from reports. For clusters only.
    Differ,
}

/// Returns the command-line name of a value.
pub(crate) fn name(value: impl ValueEnum) -> String {
    value.to_possible_value().map(|it| it.get_name().to_owned()).unwrap_or_default()
}

/// Returns the bug that is planted in a cluster node, if any.
pub(crate) fn plant_of(config: &NodeConfig) -> Option<Plant> {
    Plant::from_str(config.plant.as_deref()?, false).ok()
}
