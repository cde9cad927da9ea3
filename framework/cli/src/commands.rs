//! The commands with their help, and which code runs each.

use std::path::PathBuf;

use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::Shell;

use crate::{
    client::Client,
    connection::Connection,
    doctor,
    failure::{EXIT_CODES, Exit, Result},
    local::{
        self, backup::RestoreBackup, certs::CertsCommand, config::CheckConfig, dump::Dump,
        keys::KeyArgs, token::NewUser,
    },
    output::Output,
    remote::{
        Confirmed, Remote, Why,
        audit::AuditCommand,
        backup::BackupCommand,
        drain::Wait,
        encryption::EncryptionCommand,
        entities::EntitiesCommand,
        events::Follow,
        export::Export,
        import::ImportFile,
        migrate::Migrate,
        nodes::ScrubCommand,
        operations::RebalanceCommand,
        paging::Paging,
        projections::ProjectionsCommand,
        query::Query,
        send::Send,
        site::SiteCommand,
        sources::SourcesCommand,
        sql::Sql,
        stuck::{CallsCommand, DeliveriesCommand, QuarantineCommand},
        tenants::TenantsCommand,
        tier::TierCommand,
        work::WorkCommand,
        workflows::WorkflowsCommand,
    },
};

/// Operate Duractor nodes and clusters
///
/// Most commands use the admin API of any one node. Give its address with --at or DURACTOR_AT, and
/// a token in DURACTOR_ADMIN_TOKEN.
#[derive(Parser)]
#[command(
    name = "duractor",
    version = duractor_admin::build_info::LONG_VERSION,
    after_long_help = EXIT_CODES
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    command: Command,
    /// Print results and errors as JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Subcommand)]
enum Command {
    #[command(flatten)]
    Api(ApiCommand),
    /// Take, list and verify backups
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Restore a backup into an empty data directory or database
    ///
    /// Restores the newest point, unless you give --time or --backup. If it is interrupted, run it
    /// again to resume. Stop all nodes of the old cluster before you start the restored one.
    Restore(RestoreBackup),
    /// List or verify the audit logs
    #[command(subcommand)]
    Audit(AuditCommand),
    /// Write events or states as JSON lines, to standard output or a file
    ///
    /// Needs the payloads permission. The events of all entities are read as of one moment, but their
    /// states at different times.
    Export(Export),
    /// List or follow the events of many entities, by kind, tag, key and time
    ///
    /// Needs the payloads permission, unless you give --timeline.
    Query(Query),
    /// Show the nodes' configuration, or check a file
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Create a CA, and issue and show certificates; never overwrites a file
    #[command(subcommand)]
    Certs(CertsCommand),
    /// Show the state of encryption at rest, and create and rotate keys
    Encryption {
        #[command(subcommand)]
        command: Option<EncryptionCommand>,
    },
    /// Generate a token for the admin API
    ///
    /// Prints the user's entry for admin.users_file, which contains only the token's hash. The
    /// token goes to standard error, so that you can append the output to that file.
    Token(NewUser),
    /// Verify the checksums in a stopped node's directory, without changing it
    Verify {
        /// The node's data directory
        dir: PathBuf,
        #[command(flatten)]
        keys: KeyArgs,
    },
    /// Print the events in a stopped node's directory as JSON lines, without changing it
    Dump(Dump),
    /// Make a stopped node the only member, after most nodes were permanently lost
    ///
    /// Data that only the lost nodes had is lost. They must be stopped, and must never start with
    /// their old disks again. Copy the directory first, and run this as the node's user. Check
    /// your backups too, because they can have later writes than this node.
    ForceNewCluster {
        /// The node's data directory
        dir: PathBuf,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
        #[command(flatten)]
        keys: KeyArgs,
    },
    /// Print a script that completes commands in a shell
    Completions {
        /// The shell
        shell: Shell,
    },
}

#[derive(Subcommand)]
enum ConfigCommand {
    /// Show each running node's effective settings and their origins, without secrets
    Show {
        /// List only the settings that do not have their defaults; no effect with --json
        #[arg(long)]
        changed: bool,
    },
    /// Load a configuration as a node would, and check its certificates and users
    Check(CheckConfig),
}

// The commands that always need the admin API.
#[derive(Subcommand)]
enum ApiCommand {
    /// Show the cluster's health, nodes and problems
    Status,
    /// Look for the usual mistakes, and say what to do about them
    Doctor,
    /// Show the entities, commands, kinds and tenants that are busiest, slowest or failing now
    Top {
        /// The length of each ranking, up to 50 [default: 5]
        #[arg(long)]
        limit: Option<usize>,
    },
    /// Show each machine's load, what stands out, and when its disk will be full
    Machines,
    /// List the nodes
    Nodes,
    /// List the shards with their leaders and replication lag
    Shards,
    /// List the problems that the nodes report
    Problems,
    /// List the changes to the cluster, such as joins and drains
    History {
        /// Start at this revision, instead of listing the newest changes
        #[arg(long, value_name = "REVISION")]
        from: Option<u64>,
        /// The maximum number of changes [default: 100]
        #[arg(long)]
        limit: Option<usize>,
    },
    /// Follow cluster events, such as leader changes, as they happen
    Events(Follow),
    /// Measure each node's throughput and latency for a second
    Stats,
    /// Print the addressed node's Prometheus metrics
    Metrics,
    /// Show the versions that each node runs
    Versions,
    /// Check that the addressed node's process works
    Live,
    /// Check that the addressed node is caught up and can serve
    Ready,
    /// Move all leaderships off a node, and wait until it is safe to stop
    Drain {
        /// The node number
        node: u32,
        #[command(flatten)]
        why: Why,
        #[command(flatten)]
        wait: Wait,
    },
    /// Show the progress of a node's drain or decommission
    DrainStatus {
        /// The node number
        node: u32,
    },
    /// Return a drained or decommissioned node to service
    Resume {
        /// The node number
        node: u32,
        #[command(flatten)]
        why: Why,
    },
    /// Move all leaderships and replicas off a node, before removing it
    Decommission {
        /// The node number
        node: u32,
        #[command(flatten)]
        flags: Confirmed,
        #[command(flatten)]
        wait: Wait,
    },
    /// Remove a stopped node permanently
    Remove {
        /// The node number
        node: u32,
        /// Remove the node even if it is up
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        flags: Confirmed,
    },
    /// Let a recovering node stop waiting for absent voters; this can lose writes
    SkipAbsentVoters {
        /// The number of the node that waits
        node: u32,
        #[command(flatten)]
        flags: Confirmed,
    },
    /// Split a shard in two while it serves commands, or list the shards worth splitting
    Split {
        /// The shard's number
        shard: Option<u16>,
        /// Split the shards that are worth splitting, once each
        #[arg(long, conflicts_with = "shard")]
        advised: bool,
        #[command(flatten)]
        flags: Confirmed,
    },
    /// Transfer a shard's leadership to a node, and keep it there
    Transfer {
        /// The shard's number
        shard: u16,
        /// The new leader
        #[arg(long, value_name = "NODE", required_unless_present = "clear")]
        to: Option<u32>,
        /// Let rebalancing choose the leader again
        #[arg(long, conflicts_with = "to")]
        clear: bool,
        #[command(flatten)]
        why: Why,
    },
    /// Preview, pause, resume or cancel rebalancing
    #[command(subcommand)]
    Rebalance(RebalanceCommand),
    /// Change the number of nodes that store each event
    Replication {
        /// The new replication factor; lowering it needs confirmation
        #[arg(value_parser = clap::value_parser!(u8).range(1..))]
        factor: u8,
        #[command(flatten)]
        flags: Confirmed,
    },
    /// Show or start the background check of the stored data
    Scrub {
        #[command(subcommand)]
        command: Option<ScrubCommand>,
    },
    /// Confirm that the data directories were moved, and that the old ones will not run again
    ///
    /// The backups then continue, and tiered history frees the objects that it kept for the old
    /// directories. Never run this on a test copy.
    ConfirmMove(Confirmed),
    /// Remove unowned objects from tiered history
    #[command(subcommand)]
    Tier(TierCommand),
    /// Show the nodes' log filters, or change them until the next restart
    LogLevel {
        /// The new filter in RUST_LOG syntax, such as info,duractor=debug
        filter: Option<String>,
        /// Change only this node
        #[arg(long, requires = "filter")]
        node: Option<u32>,
        #[command(flatten)]
        why: Why,
    },
    /// Inspect entities (kinds, schemas, keys, states and events), or delete one
    #[command(alias = "entity")]
    Entities {
        #[command(subcommand)]
        command: Option<EntitiesCommand>,
    },
    /// Query states, events, workflows, pending work and read models with SQL
    ///
    /// The dialect is SQLite's. Without a query, lists the tables and their columns. Needs the
    /// payloads permission. For example: SELECT key, balance FROM wallet WHERE balance < 0
    Sql(Sql),
    /// Send a command as JSON to one entity, or to every entity that a query returns
    ///
    /// Needs the send permission. Each entity executes only the first command that it gets under a
    /// name, so an interrupted send is completed by running it again.
    Send(Send),
    /// Check whether an earlier release of the application can read the stored data
    RollbackCheck {
        /// That release's schema file, such as schemas.jsonl
        file: std::path::PathBuf,
    },
    /// List the tenants, or erase one
    #[command(alias = "tenant")]
    Tenants {
        #[command(subcommand)]
        command: Option<TenantsCommand>,
    },
    /// List the erasures that are not yet complete, oldest first
    Erasures {
        /// The maximum number of erasures [default: 100]
        #[arg(long)]
        limit: Option<usize>,
    },
    /// Show, pause, resume or reset projections, and handle their dead letters
    #[command(alias = "projection")]
    Projections {
        #[command(subcommand)]
        command: Option<ProjectionsCommand>,
    },
    /// Show, pause, resume or move the sources that read a broker, and handle their dead letters
    #[command(alias = "source")]
    Sources {
        #[command(subcommand)]
        command: Option<SourcesCommand>,
    },
    /// List quarantined entities, or clear a quarantine
    Quarantine {
        #[command(subcommand)]
        command: Option<QuarantineCommand>,
    },
    /// List, retry or fail pending calls to activities
    Calls {
        #[command(subcommand)]
        command: Option<CallsCommand>,
    },
    /// List, show, restart or terminate the runs of workflows
    Workflows {
        #[command(subcommand)]
        command: WorkflowsCommand,
    },
    /// List or end failing deliveries and reminders, and retry or discard abandoned deliveries
    Deliveries {
        #[command(subcommand)]
        command: Option<DeliveriesCommand>,
    },
    /// Show the standby sites, or make one the primary
    Site {
        #[command(subcommand)]
        command: Option<SiteCommand>,
    },
    /// Move a live application to the cluster at --at, which may have another journal or other shards
    ///
    /// Start that cluster empty, with site.follow naming the current one. This command waits for the
    /// copy, verifies every entity, pauses writes briefly and switches. If it is interrupted, run it
    /// again. Until the switch, the source keeps serving and its data is only read.
    Migrate(Migrate),
    /// Show or resume the deliveries, reminders and schedules that a restore has paused
    Work {
        #[command(subcommand)]
        command: Option<WorkCommand>,
    },
    /// Import events from an export, or from JSON lines written by hand
    ///
    /// Every line is checked before any is written, and may have up to 32 MiB. Events that are
    /// already stored are skipped, so it is safe to repeat. The shortest line is
    /// {"kind": "account", "key": "ada", "name": "deposited", "payload": {"cents": 500}}
    Import(ImportFile),
    /// List the locks and semaphores that are in use
    Locks(Paging),
    /// List the singletons, and where they run
    Singletons,
    /// List the schedules with their last and next occurrences
    Schedules,
    /// List the open transactions, oldest first
    Transactions {
        /// The maximum number of transactions [default: 100]
        #[arg(long)]
        limit: Option<usize>,
    },
    /// Save the cluster's state in a tar file, without secrets, payloads or entity keys
    SupportBundle {
        /// The file to create [default: duractor-support-TIME.tar]
        #[arg(long, short, value_name = "FILE")]
        output: Option<PathBuf>,
    },
    /// Show your user name and rights
    Whoami,
    /// Print the API's OpenAPI document
    Openapi,
}

impl Cli {
    pub(crate) async fn run(self, out: &Output) -> Result {
        let Self { command, connection, .. } = self;
        let remote = || Client::new(&connection).map(|client| Remote { client, out });
        match command {
            Command::Api(command) => command.run(&remote()?).await,
            Command::Backup(command) => command.run(&connection, out).await,
            Command::Restore(restore) => restore.run(out).await,
            Command::Audit(command) => command.run(&connection, out).await,
            Command::Export(export) => export.run(connection, out).await,
            Command::Query(query) => query.run(connection, out).await,
            Command::Config(ConfigCommand::Show { changed }) => remote()?.config(changed).await,
            Command::Config(ConfigCommand::Check(check)) => check.run(out),
            Command::Certs(command) => command.run(out),
            Command::Encryption { command } => {
                command.unwrap_or(EncryptionCommand::Status).run(&connection, out).await
            }
            Command::Token(user) => user.print_token(out),
            Command::Verify { dir, keys } => local::verify::run(out, &dir, keys.keyring()?),
            Command::Dump(_) if connection.has_certificate() => {
                Err(Exit::Usage.because("dump takes no --cert, and its --key is an entity's key"))
            }
            Command::Dump(dump) => dump.run(out),
            Command::ForceNewCluster { dir, yes, keys } => {
                local::force::run(out, &dir, yes, keys.keyring()?).await
            }
            Command::Completions { shell } => {
                let mut script = Vec::new();
                clap_complete::generate(shell, &mut Self::command(), "duractor", &mut script);
                out.lines(&String::from_utf8_lossy(&script));
                Ok(())
            }
        }
    }
}

impl ApiCommand {
    async fn run(self, remote: &Remote<'_>) -> Result {
        match self {
            Self::Status => remote.status().await,
            Self::Doctor => doctor::run(&remote.client, remote.out).await,
            Self::Top { limit } => remote.top(limit).await,
            Self::Machines => remote.machines().await,
            Self::Nodes => remote.nodes().await,
            Self::Shards => remote.shards().await,
            Self::Problems => remote.problems().await,
            Self::History { from, limit } => remote.history(from, limit).await,
            Self::Events(follow) => remote.events(follow).await,
            Self::Stats => remote.stats().await,
            Self::Metrics => remote.metrics().await,
            Self::Versions => remote.versions().await,
            Self::Live => remote.probe("livez").await,
            Self::Ready => remote.probe("readyz").await,
            Self::Drain { node, why, wait } => remote.drain(node, why, wait).await,
            Self::DrainStatus { node } => remote.drain_status(node).await,
            Self::Resume { node, why } => remote.resume(node, why).await,
            Self::Decommission { node, flags, wait } => {
                remote.decommission(node, flags, wait).await
            }
            Self::Remove { node, force, flags } => remote.remove(node, force, flags).await,
            Self::SkipAbsentVoters { node, flags } => remote.skip_absent_voters(node, flags).await,
            Self::Transfer { shard, to, why, .. } => remote.transfer(shard, to, why).await,
            Self::Split { shard, advised, flags } => remote.split(shard, advised, flags).await,
            Self::Rebalance(command) => remote.rebalance(command).await,
            Self::Replication { factor, flags } => remote.replication(factor, flags).await,
            Self::Scrub { command } => remote.scrub(command).await,
            Self::ConfirmMove(flags) => remote.confirm_move(flags).await,
            Self::Tier(command) => remote.tier(command).await,
            Self::LogLevel { filter, node, why } => remote.log_level(filter, node, why).await,
            Self::Entities { command } => remote.entities(command).await,
            Self::Sql(sql) => remote.sql(sql).await,
            Self::Send(send) => remote.send(send).await,
            Self::Tenants { command } => remote.tenants(command).await,
            Self::RollbackCheck { file } => remote.check_rollback(&file).await,
            Self::Erasures { limit } => remote.erasures(limit).await,
            Self::Projections { command } => remote.projections(command).await,
            Self::Sources { command } => remote.sources(command).await,
            Self::Quarantine { command } => remote.quarantine(command).await,
            Self::Calls { command } => remote.calls(command).await,
            Self::Workflows { command } => remote.workflows(command).await,
            Self::Deliveries { command } => remote.deliveries(command).await,
            Self::Site { command } => remote.site(command).await,
            Self::Migrate(flags) => remote.migrate(flags).await,
            Self::Work { command } => remote.work(command).await,
            Self::Import(file) => remote.import(file).await,
            Self::Locks(paging) => remote.locks(paging).await,
            Self::Singletons => remote.singletons().await,
            Self::Schedules => remote.schedules().await,
            Self::Transactions { limit } => remote.transactions(limit).await,
            Self::SupportBundle { output } => remote.support_bundle(output).await,
            Self::Whoami => remote.whoami().await,
            Self::Openapi => remote.openapi().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_and_argument_has_help() {
        Cli::command().debug_assert();
        let mut commands = vec![Cli::command()];
        while let Some(command) = commands.pop() {
            let name = command.get_name();
            assert!(command.get_about().is_some(), "{name}");
            assert!(command.get_arguments().all(|it| it.get_help().is_some()), "{name}");
            commands.extend(command.get_subcommands().cloned());
        }
    }

    #[test]
    fn manual_has_every_command_and_exit_code() {
        let manual = include_str!("../../../docs/reference/cli.md");
        for command in Cli::command().get_subcommands() {
            assert!(manual.contains(&format!("`{}", command.get_name())), "{command}");
        }
        for (code, meaning) in EXIT_CODES.lines().filter_map(|it| it.trim().split_once("  ")) {
            assert!(manual.contains(&format!("| {code} | {meaning}")), "{code}");
        }
    }
}
