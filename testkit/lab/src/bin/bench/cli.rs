//! Command-line arguments. The doc comments in this file are the `--help` texts.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum, builder::RangedU64ValueParser};

use crate::tool::nodes;

/// Measures Duractor's performance on this machine, relative to its disk.
///
/// Every result includes `fdatasync_per_s`, measured in the same run and directory: the number of
/// sequential small writes, each followed by fdatasync, that the disk completes per second on one
/// zero-filled file. Each write is the size of one benchmark frame (event bytes + 64) and directly
/// follows the previous one, as in the log. The rate is the mean of measurements before and after
/// each result; `fdatasync_p50_us` is the median latency. `ratio` is the result's rate divided by
/// `fdatasync_per_s`, so 1.0 means one operation per fdatasync.
///
/// Disk speed and background load vary: compare ratios within one run, and use a quiet machine.
#[derive(Debug, Parser)]
#[command(name = "bench", version = duractor_admin::build_info::LONG_VERSION, max_term_width = 100)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub benchmark: Benchmark,
    #[command(flatten)]
    pub common: Common,
}

/// Options shared by all benchmarks.
#[derive(Debug, Clone, Args)]
pub(crate) struct Common {
    /// Working directory, which must be on a real disk. A temporary directory is created in it and
    /// removed at the end. Defaults to `target` in the current directory.
    #[arg(long, global = true)]
    pub dir: Option<PathBuf>,
    /// Print one JSON object per line instead of a table.
    #[arg(long, global = true)]
    pub json: bool,
    /// Like `--json`, but first print a line that describes the machine and the command, for
    /// `chart`.
    #[arg(long, global = true)]
    pub record: bool,
    /// Duration of the raw disk measurement before and after each result, in seconds.
    #[arg(long, global = true, default_value_t = 1.0, value_parser = seconds)]
    pub probe_seconds: f64,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Benchmark {
    Append(Append),
    Files(Files),
    Spawn(Spawn),
    Requests(Requests),
    Chats(Chats),
    Sql(Sql),
    Instructions(Instructions),
    Commands(Commands),
    Steady(Steady),
    Broker(Broker),
    Compare(Compare),
    Failover(Failover),
    Handoff(Handoff),
    Idle(Idle),
    Admin(Admin),
    Backup(Backup),
    Chart(Chart),
    /// Takes one measurement in a separate process. Started by the other benchmarks.
    #[command(hide = true, subcommand)]
    Child(Child),
    /// Runs a cluster node. Started by the other benchmarks.
    #[command(hide = true)]
    Node {
        config: String,
    },
}

/// The layer to append to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Target {
    /// The journal directly. Each writer has its own entities.
    Journal,
    /// Entities. Each writer sends commands, and the entity persists the events.
    Entity,
}

/// Durable writes: events per second, acknowledged after fsync.
///
/// Each concurrent writer appends one batch, waits for the acknowledgement, and repeats. With
/// `--target journal`, a writer appends directly to the journal for its own entities. With
/// `--target entity`, it sends a command to a random entity through the whole framework and gets
/// the reply after the commit. The first tenth of the time (at most one second) is an uncounted
/// warm-up. `p50_us` and `p99_us` are the latency of one append or command as seen by the caller.
/// `cpu_us` is the whole process's CPU time per event, which stays meaningful on a shared machine.
///
/// With `--nodes 3`, each node is a separate process on this machine with its own data directory,
/// connected by mutual TLS. An event is acknowledged once a quorum has fsynced it. One node leads
/// all groups during the run, and the writers run in its process. `cpu_us` covers all nodes.
/// `fdatasync_per_s` is then the per-file rate with one raw file per node (`raw_files`), all
/// written and synced concurrently. `ratio_per_writer` is `ratio` divided by the number of writers,
/// each of which can have one event in a sync.
#[derive(Debug, Clone, Args)]
pub(crate) struct Append {
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Number of concurrent writers. Each value produces one result.
    #[arg(long, value_delimiter = ',', default_value = "1,16,64,256,1024", value_parser = count)]
    pub writers: Vec<usize>,
    /// Event payload size in bytes.
    #[arg(long, default_value_t = 256)]
    pub event_bytes: usize,
    /// Events per append or command.
    #[arg(long, default_value_t = 1, value_parser = count)]
    pub batch: usize,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 5.0, value_parser = seconds)]
    pub seconds: f64,
    /// The layer to append to.
    #[arg(long, value_enum, default_value_t = Target::Journal)]
    pub target: Target,
    /// Number of entities to write to. Defaults to one per writer for the journal, and to 1,000 for
    /// `--target entity`, where 1 means a single hot entity.
    #[arg(long, value_parser = count)]
    pub entities: Option<usize>,
    /// Encrypt the data with a random key. Only for one node.
    #[arg(long)]
    pub encrypt: bool,
    /// Compress sealed files. All events have the same payload, so they compress very well. Only
    /// for one node.
    #[arg(long)]
    pub compress: bool,
}

/// Options for benchmarks that run on one node or several.
#[derive(Debug, Clone, Args)]
pub(crate) struct ClusterArgs {
    /// Number of nodes: 1, or 3 to 7.
    #[arg(long, default_value_t = 1, value_parser = nodes)]
    pub nodes: u32,
    #[command(flatten)]
    pub groups: GroupArgs,
}

/// Options for all clusters.
#[derive(Debug, Clone, Args)]
pub(crate) struct GroupArgs {
    /// Number of shards (Raft groups) in a multi-node cluster.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub shards: u16,
    /// Use plain TCP between nodes instead of mutual TLS.
    #[arg(long)]
    pub insecure: bool,
    /// Keep the default election timeouts where one node leads all groups. An election then fails
    /// the benchmark, so by default the timeouts are much longer.
    #[arg(long)]
    pub default_timing: bool,
}

/// Durable commands on three nodes with the default settings and placement.
///
/// Each node is a separate process with mutual TLS, and has a third of the callers. Every entity
/// first gets one event. Each command then goes to a random entity on any node, and persists 256
/// random bytes. A node keeps 100,000 entities in memory, so with more of them most are recovered
/// from the log. `cpu_us` covers all nodes. `catch_up_ms` is how long the backups and the read
/// model still needed after the load; if it is long, they did not sustain the rate.
///
/// Each value of `--during` adds a result in which commands start at half of the peak rate,
/// whether or not earlier ones have a reply. Latency then counts from the scheduled start, and
/// includes up to 2 ms for the timer. `elections` counts the shards whose term has changed.
///
/// The nodes read `DURACTOR_*` variables, so an experiment with a setting needs no rebuild.
#[derive(Debug, Clone, Args)]
pub(crate) struct Commands {
    /// Number of concurrent callers on all nodes together. Each value produces one result.
    #[arg(long, value_delimiter = ',', default_value = "64,256", value_parser = count)]
    pub callers: Vec<usize>,
    /// Number of entities. Each value gets its own cluster.
    #[arg(long, value_delimiter = ',', default_value = "100000", value_parser = count)]
    pub entities: Vec<usize>,
    /// How callers choose entities.
    #[arg(long, value_delimiter = ',', default_value = "uniform")]
    pub keys: Vec<Keys>,
    /// The features that are enabled. Each value gets its own cluster.
    #[arg(long, value_delimiter = ',', default_value = "none")]
    pub features: Vec<Features>,
    /// With the feature `workflows`, also run that workflow on this Temporal server. The worker is
    /// `python3`, with the package `temporalio`; `worker_cores` is its CPU usage.
    #[arg(long, value_name = "HOST:PORT")]
    pub temporal: Option<String>,
    /// The operations during which latency is measured, in this order.
    #[arg(long, value_delimiter = ',')]
    pub during: Vec<During>,
    /// Compare the rate with and without this many idle watchers of entities on other nodes.
    /// `kept` is the rate with them, relative to the rates before and after. A watcher repeats its
    /// request within 45 seconds, so use `--seconds 45` to include that cost.
    #[arg(long, value_parser = count)]
    pub watchers: Option<usize>,
    /// Also let one caller on each node send batches of this many commands with `ask_all`. The
    /// latencies are those of whole batches.
    #[arg(long, value_parser = count)]
    pub ask_all: Option<usize>,
    /// Also let commands start at this multiple of the peak rate. `kept` is the rate of those that
    /// succeed, relative to the peak.
    #[arg(long, value_parser = count)]
    pub overload: Option<usize>,
    /// At the end, add this many milliseconds to each sync of one node, wait 15 seconds, and repeat
    /// the last number of callers. `kept` is relative to the rate before.
    #[arg(long)]
    pub slow_sync_ms: Option<u64>,
    /// At the end, kill a shard's leader this many times under the last number of callers, whose
    /// commands then have request ids. Each trial reports the slowest command on the other nodes.
    #[arg(long, value_parser = count)]
    pub kills: Option<usize>,
    /// Duration of each measurement, in seconds. An operation that takes longer extends it.
    #[arg(long, default_value_t = 5.0, value_parser = seconds)]
    pub seconds: f64,
    #[command(flatten)]
    pub groups: GroupArgs,
}

/// A default cluster over a long time: its rate, latency, memory and disk space.
///
/// The cluster is that of `commands --features backups --keys mixed`, with a snapshot every 100
/// events. It seals and merges files as they fill, and begins a scrub after a minute. A full backup
/// starts after 40% of the time, and an erasure after 60%.
///
/// Each window produces one result, with the largest node's `rss_mb` and `log_mb`. Then each
/// kind of thread has one with its work per command in the last third, summed over the nodes. The last
/// result has the rate of the last sixth over that of the first, and the worst window over the median.
#[derive(Debug, Args)]
pub(crate) struct Steady {
    /// Duration of the load, in seconds.
    #[arg(long, default_value_t = 1800.0, value_parser = seconds)]
    pub seconds: f64,
    /// Duration of each window, in seconds.
    #[arg(long, default_value_t = 10.0, value_parser = seconds)]
    pub window_seconds: f64,
    /// Number of concurrent callers on all nodes together.
    #[arg(long, default_value_t = 240, value_parser = count)]
    pub callers: usize,
    /// Number of hot entities.
    #[arg(long, default_value_t = 10_000, value_parser = count)]
    pub entities: usize,
    #[command(flatten)]
    pub groups: GroupArgs,
}

/// A source and a publisher on three nodes, with a real broker.
///
/// Build with the feature `kafka` or `nats`, and set DURACTOR_KAFKA_SERVERS or DURACTOR_NATS_URL.
/// The topics `bench-in` and `bench-out` must be new. `.ci/brokers/run bench` does all that.
///
/// `published` compares 64 callers of 10,000 entities with and without a publisher. `backlog`
/// compares a source with those callers, and `one entity` with one caller. `memory` compares the
/// largest node after the backlog, with and without nine times as many records waiting.
#[derive(Debug, Args)]
pub(crate) struct Broker {
    /// Number of records in the backlog.
    #[arg(long, default_value_t = 1_000_000, value_parser = count)]
    pub records: usize,
    /// Duration of each load of callers, in seconds.
    #[arg(long, default_value_t = 15.0, value_parser = seconds)]
    pub seconds: f64,
    #[command(flatten)]
    pub groups: GroupArgs,
}

/// The distribution of commands over entities.
#[derive(Debug, Clone, Copy, ValueEnum, serde::Serialize, serde::Deserialize)]
pub(crate) enum Keys {
    Uniform,
    /// The share of an entity falls with its rank to the power of 0.99.
    Zipf,
    /// Every command goes to a new entity.
    New,
    /// A fifth of the commands go to new entities, a fifth to any of those that were once new, and
    /// the rest to the `--entities`. Every command has a request id.
    Mixed,
}

/// The optional features of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Features {
    None,
    /// Continuous backup to a directory on the same disk.
    Backups,
    /// Encryption at rest.
    Encryption,
    /// An embedded read model on every node, in which each event changes a row and its index.
    ReadModel,
    /// The three features above.
    All,
    /// Each command also calls an activity, whose result writes another event.
    Activities,
    /// Each command starts a workflow of three activities, and waits for its output.
    Workflows,
}

/// An operation that runs beside the load.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum During {
    Nothing,
    /// An erasure, for which all nodes seal their segments and rewrite files at once.
    Compaction,
    Split,
    /// Needs the feature `backups`.
    FullBackup,
    /// The application blocks all Tokio workers of one node for half a second.
    Block,
}

/// Durable commands on three nodes, relative to PostgreSQL as an event store.
///
/// Each caller first inserts one 256-byte event per transaction over its own connection to
/// `--postgres`. The same number of callers then send commands that persist such an event: on the
/// node that runs the entities (`owner`), and on another (`other`).
///
/// For the same durability, give the server two standbys on this machine with
/// `synchronous_standby_names = 'ANY 1 (*)'`. `standbys` reports how many are synchronous.
#[derive(Debug, Clone, Args)]
pub(crate) struct Compare {
    /// The database, which must allow a connection per caller. The benchmark creates and drops
    /// tables and schemas whose names start with `duractor_bench_`.
    #[arg(long, value_name = "URL")]
    pub postgres: String,
    /// Measure Duractor with its journal in that database, on one node and on three. The nodes run
    /// in this process without TLS, and all callers are on the first.
    #[arg(long)]
    pub backend: bool,
    /// Number of concurrent callers. Each value produces one result.
    #[arg(long, value_delimiter = ',', default_value = "1,64,256", value_parser = count)]
    pub callers: Vec<usize>,
    /// Number of entities.
    #[arg(long, default_value_t = 1000, value_parser = count)]
    pub entities: usize,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 5.0, value_parser = seconds)]
    pub seconds: f64,
    #[command(flatten)]
    pub groups: GroupArgs,
}

/// Many sealed files: writes per second to new entities, and to stored ones that are not in memory.
///
/// A terabyte has about 4,000 files, which this imitates with small ones that are not merged. `kept`
/// is the rate of new entities, relative to that with the first number of files.
#[derive(Debug, Clone, Args)]
pub(crate) struct Files {
    /// Numbers of sealed files. Each takes an open file.
    #[arg(long, value_delimiter = ',', default_value = "40,4000", value_parser = count)]
    pub files: Vec<usize>,
    /// Number of new entities.
    #[arg(long, default_value_t = 100_000, value_parser = count)]
    pub entities: usize,
}

/// Request ids: the rate of fresh ids and the node's memory, by the number of remembered ids.
///
/// 256 callers send commands with fresh ids to one entity of a standalone node. At each size, that
/// entity and new ones then take turns. `over_new_entity` is the ratio of their rates.
#[derive(Debug, Clone, Args)]
pub(crate) struct Requests {
    /// Numbers of remembered ids, in ascending order.
    #[arg(long, value_delimiter = ',', default_value = "100000,1000000,10000000", value_parser = count)]
    pub ids: Vec<usize>,
    /// Number of commands in each turn.
    #[arg(long, default_value_t = 20_000, value_parser = count)]
    pub commands: usize,
    /// Send the same commands without ids, to show what the events alone cost.
    #[arg(long)]
    pub without_ids: bool,
}

/// Asks, unstored state, live output and flow control, on three nodes in this process.
///
/// `log_bytes_over_silent` compares the log's growth for answers with and without emitted tokens.
/// `unstored_over_reads` and `asks_over_writes` are the median ratios of five rounds of rates; an
/// asking command and the asked one each persist an event. `quiet_wait` is the longest time until a
/// call begins beside another tenant's backlog, in durations of a call (100 ms), with 16 calls at once
/// on each node. `with_limit` is the same with 16 in the cluster. `rate_over_limit` is the rate at
/// which calls begin under a cluster-wide limit, during ten times `--seconds`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Chats {
    /// Number of concurrent callers.
    #[arg(long, default_value_t = 64, value_parser = count)]
    pub callers: usize,
    /// Number of entities that they send commands to.
    #[arg(long, default_value_t = 1_000, value_parser = count)]
    pub entities: usize,
    /// Number of tokens in an answer.
    #[arg(long, default_value_t = 500, value_parser = count)]
    pub tokens: usize,
    /// Number of calls in the backlog.
    #[arg(long, default_value_t = 100_000, value_parser = count)]
    pub backlog: usize,
    /// The limit on the calls per second.
    #[arg(long, default_value_t = 50, value_parser = count)]
    pub rate: usize,
    /// Duration of each measurement of a rate, in seconds.
    #[arg(long, default_value_t = 2.0, value_parser = seconds)]
    pub seconds: f64,
}

/// `duractor sql` and other commands of the CLI, on three nodes in this process.
///
/// Each `_growth` is the time of a small job beside all entities, over that beside a tenth of them.
/// `query_over_export` compares a query of one kind's states with an export of its events.
/// `rate_kept` is the rate of commands during that query, over the rate just after it. All are medians
/// of five runs.
#[derive(Debug, Clone, Args)]
pub(crate) struct Sql {
    /// The `duractor` program.
    #[arg(long, default_value = "duractor")]
    pub cli: PathBuf,
    /// Number of entities of the large kind.
    #[arg(long, default_value_t = 200_000, value_parser = count)]
    pub entities: usize,
    /// Number of concurrent callers during the query.
    #[arg(long, default_value_t = 64, value_parser = count)]
    pub callers: usize,
}

/// Idle entities: activation rate and memory per entity.
///
/// A separate process starts a node, activates 1,000 entities as a warm-up, then activates the rest
/// and waits for each one's first reply. `bytes_per_entity` is the growth of resident memory
/// (/proc/self/statm) divided by the number of entities. It covers everything that the node keeps
/// for an idle entity without events, and excludes the benchmark's own memory.
#[derive(Debug, Clone, Args)]
pub(crate) struct Spawn {
    /// Number of entities.
    #[arg(long, default_value_t = 100_000, value_parser = count)]
    pub entities: usize,
}

/// Instructions per command, counted by Valgrind's callgrind, which must be installed.
///
/// 64 callers send commands with request ids to a simulated cluster with one shard. The count is
/// that of all nodes together. It includes the simulator, but not TLS, the links or the kernel. The
/// cases are one node, the owner of three, another node of three, and at the owner a new and a
/// passivated entity.
#[derive(Debug, Args)]
pub(crate) struct Instructions {
    /// Fail if a count exceeds its limit. Give one for each case.
    #[arg(long, value_delimiter = ',')]
    pub at_most: Vec<usize>,
    /// Keep the profiles in this directory, for callgrind_annotate.
    #[arg(long, value_name = "DIR")]
    pub profiles: Option<PathBuf>,
}

/// Failover: write downtime of a group on three real nodes when its leader dies.
///
/// This process runs `--writers` writers per group. Each writes one event at a time to its group's
/// leader, and tries the other nodes on failure. Each trial kills the leader of a random group with
/// SIGKILL. `p50_ms`, `p99_ms` and `worst_ms` measure the time from the kill to that group's first
/// write acknowledged by another node; `groups_*` measure the same for all groups that the killed
/// node led. The node is then restarted and catches up.
///
/// `graceful_*` measure graceful restarts, in which the node transfers its leaderships, stops and
/// starts again. They give the longest gap between two acknowledged writes of any group that it
/// led, over the whole restart.
#[derive(Debug, Clone, Args)]
pub(crate) struct Failover {
    /// Number of kills.
    #[arg(long, default_value_t = 100, value_parser = count)]
    pub trials: usize,
    /// Number of graceful restarts.
    #[arg(long, default_value_t = 20)]
    pub graceful: usize,
    /// Writers per group.
    #[arg(long, default_value_t = 1, value_parser = count)]
    pub writers: usize,
    /// Event payload size in bytes.
    #[arg(long, default_value_t = 256)]
    pub event_bytes: usize,
    #[command(flatten)]
    pub groups: GroupArgs,
}

/// Handoff: how long a shard's entities are unavailable during a graceful shard handoff.
///
/// Runs three complete nodes, as an application would. On each node, `--callers` callers send
/// commands to entities of all shards, one at a time; each command has a request id and persists an
/// event. The nodes take turns handing off all their shards, one by one, until `--moves` is
/// reached. `gap_*` measure the longest time without any reply from the moving shard, from the
/// handoff request until 100 ms after its completion. `worst_ms` is the maximum of these gaps and
/// of all call latencies in the run. `errors` counts calls that did not succeed within their
/// deadline. `quiet_*` are the same measurements from an earlier period without handoffs: the
/// baseline due to the load and the machine, whose disk may stall occasionally.
#[derive(Debug, Clone, Args)]
pub(crate) struct Handoff {
    /// Minimum number of handoffs.
    #[arg(long, default_value_t = 200, value_parser = count)]
    pub moves: usize,
    /// Concurrent callers per node.
    #[arg(long, default_value_t = 16, value_parser = count)]
    pub callers: usize,
    /// Number of entities, from which each command picks one at random.
    #[arg(long, default_value_t = 1000, value_parser = count)]
    pub entities: usize,
    /// Event payload size in bytes.
    #[arg(long, default_value_t = 256)]
    pub event_bytes: usize,
    /// How long a caller waits for a reply, in seconds.
    #[arg(long, default_value_t = 5.0, value_parser = seconds)]
    pub deadline_s: f64,
    #[command(flatten)]
    pub groups: GroupArgs,
}

/// Idle groups: CPU usage of three real nodes without writes.
///
/// `cpu_percent` is the mean usage per node as a percentage of one core. `us_per_group` is one
/// node's CPU time per group per second.
#[derive(Debug, Clone, Args)]
pub(crate) struct Idle {
    /// Number of groups. Each value produces one result.
    #[arg(long, value_delimiter = ',', default_value = "3,64")]
    pub shards: Vec<u16>,
    /// Number of nodes: 1, or 3 to 7.
    #[arg(long, default_value_t = 3, value_parser = nodes)]
    pub nodes: u32,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 5.0, value_parser = seconds)]
    pub seconds: f64,
    /// Use plain TCP instead of mutual TLS.
    #[arg(long)]
    pub insecure: bool,
    /// Kill one node before measuring the others.
    #[arg(long)]
    pub one_dead: bool,
}

/// Monitoring: the share of write throughput that remains with Prometheus and an open dashboard.
///
/// `--callers` callers persist one event at a time on random entities, for `--pairs` pairs of
/// windows in random order. In the watched window of a pair, every node's `/metrics` is scraped and
/// the dashboard's routes are polled, once per second; the quiet window has no requests. `kept` is
/// `watched_per_s` divided by `quiet_per_s`, and `kept_error` is its standard error, which more
/// pairs reduce. The counters that commands update cannot be turned off, so both windows include
/// them. `*_cpu_us` is the whole process's CPU time per command.
///
/// With `--nodes 3`, all nodes run in this process, and are connected without TLS.
#[derive(Debug, Clone, Args)]
pub(crate) struct Admin {
    /// Number of nodes: 1, or 3 to 7.
    #[arg(long, default_value_t = 1, value_parser = nodes)]
    pub nodes: u32,
    /// Number of concurrent callers.
    #[arg(long, default_value_t = 256, value_parser = count)]
    pub callers: usize,
    /// Number of entities, from which each command picks one at random.
    #[arg(long, default_value_t = 1000, value_parser = count)]
    pub entities: usize,
    /// Event payload size in bytes.
    #[arg(long, default_value_t = 256)]
    pub event_bytes: usize,
    /// Number of pairs of windows.
    #[arg(long, default_value_t = 30, value_parser = RangedU64ValueParser::<usize>::new().range(2..=100_000))]
    pub pairs: usize,
    /// Duration of each window, in seconds. A shorter window still has one second's requests.
    #[arg(long, default_value_t = 1.0, value_parser = seconds)]
    pub window_seconds: f64,
}

/// The cost of continuous backup and of encryption, and the speed of a restore.
///
/// Three setups take turns under the same load, in random order: `plain`, `archived` to a directory
/// on the same disk, and `encrypted`. An archived window lasts until its last event can be restored.
/// `kept` is a setup's throughput divided by that of `plain`, and `kept_error` is its standard error.
/// Payloads are random, so they do not compress. With `--nodes 3`, all nodes run in this process.
///
/// For each number of `--events`, a full backup is then restored in a separate process.
/// `over_appends` is its rate divided by that of 1,024 writers that append to a bare journal.
#[derive(Debug, Clone, Args)]
pub(crate) struct Backup {
    /// Number of nodes in each setup: 1, or 3 to 7.
    #[arg(long, default_value_t = 1, value_parser = nodes)]
    pub nodes: u32,
    /// Number of concurrent callers.
    #[arg(long, default_value_t = 256, value_parser = count)]
    pub callers: usize,
    /// Event payload size in bytes.
    #[arg(long, default_value_t = 256)]
    pub event_bytes: usize,
    /// Number of windows of each setup.
    #[arg(long, default_value_t = 10, value_parser = RangedU64ValueParser::<usize>::new().range(2..=100_000))]
    pub rounds: usize,
    /// Duration of each window, in seconds.
    #[arg(long, default_value_t = 3.0, value_parser = seconds)]
    pub window_seconds: f64,
    /// Numbers of events to restore, separated by commas.
    #[arg(long, default_value = "1000000,10000000", value_delimiter = ',', value_parser = count)]
    pub events: Vec<usize>,
}

/// Draws an SVG chart for each benchmark found in the input files.
///
/// The files contain the output of `bench .. --record`, from any number of runs. Each run starts
/// with its machine and command, which are printed below the charts.
#[derive(Debug, Clone, Args)]
pub(crate) struct Chart {
    /// Files of JSON lines.
    #[arg(required = true)]
    pub files: Vec<PathBuf>,
    /// Output directory for the charts. Created if missing.
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub out: PathBuf,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Child {
    Spawn { folder: PathBuf, entities: usize },
    Instructions,
    Restore { folder: PathBuf },
}

fn count(text: &str) -> Result<usize, String> {
    match text.replace('_', "").parse() {
        Ok(0) => Err("must be at least 1".into()),
        Ok(n) => Ok(n),
        Err(_) => Err("must be a whole number".into()),
    }
}

fn seconds(text: &str) -> Result<f64, String> {
    match text.parse() {
        Ok(seconds) if seconds > 0.0 && seconds <= 1e6 => Ok(seconds),
        _ => Err("must be a number of seconds above 0 and at most 1,000,000".into()),
    }
}
