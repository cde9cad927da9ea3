//! The configuration keys, with their descriptions, defaults and allowed values.

use super::{kind::Kind, tenants::MAX_RATE};
use crate::net::link::FIRST_CLIENT;

/// The general form of a key's values. [`Key::range`] describes them exactly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Allowed {
    /// An integer between the two bounds, inclusive.
    Number(u64, u64),
    /// `true` or `false`.
    Switch,
    /// 1 to 64 letters, digits, `-`, `_` or `.`.
    Name,
    /// A file or directory path. May be empty only if the default is empty.
    Path,
    /// `HOST:PORT`. May be empty only if the default is empty.
    Address,
    /// A list of `HOST:PORT`, comma-separated in variables and flags.
    Addresses,
    /// A `HOST:PORT` to resolve, the name of an SRV record (`_service._tcp.domain`), or empty.
    DnsName,
    /// A list of names, comma-separated in variables and flags.
    Names,
    /// A version such as `1.4.0`, or empty.
    Version,
}

/// The definition of a configuration key.
#[derive(Debug, Clone, Copy)]
pub struct Key {
    /// The name, in the form `section.key`.
    pub name: &'static str,
    /// The default value, as text.
    pub default: &'static str,
    /// The allowed values.
    pub allowed: Allowed,
    /// The help text.
    pub help: &'static str,
}

const fn key(
    name: &'static str,
    default: &'static str,
    allowed: Allowed,
    help: &'static str,
) -> Key {
    Key { name, default, allowed, help }
}

use Allowed::{Address, Addresses, DnsName, Name, Names, Number, Path, Switch, Version};

/// All configuration keys.
pub const KEYS: &[Key] = &[
    key(
        "node.number",
        "1",
        Number(1, FIRST_CLIENT as u64 - 1),
        "This node's number within the cluster",
    ),
    key("node.data_dir", "data", Path, "Directory for all of this node's data"),
    key("node.roles", "", Names, "This node's roles; shards can be bound to nodes with a role"),
    key("node.zone", "", Name, "Failure domain; replicas are spread across zones first"),
    key(
        "node.rack",
        "",
        Name,
        "Failure domain within a zone; replicas are spread across racks next",
    ),
    key("node.version", "", Version, "Application version, such as 1.4.0"),
    key("node.weight", "100", Number(1, 10_000), "This node's capacity relative to other nodes"),
    key("cluster.name", "duractor", Name, "Cluster name; nodes of other clusters are rejected"),
    key(
        "cluster.shards",
        "3",
        Number(1, 1024),
        "Number of shards in a new cluster, which can split them later; 12 with journal.url",
    ),
    key(
        "cluster.replication",
        "3",
        Number(1, 9),
        "Number of nodes that store each event in a new cluster",
    ),
    key(
        "cluster.moves",
        "2",
        Number(1, 64),
        "Maximum number of groups that may add replicas at once",
    ),
    key(
        "cluster.replace_after_ms",
        "300000",
        Number(1_000, 2_592_000_000),
        "How long a node may be unreachable before its replicas move to other nodes until it \
         returns",
    ),
    key(
        "cluster.hand_over_ms",
        "10000",
        Number(0, 600_000),
        "Time limit for transferring leaderships during shutdown; 0 disables the transfer",
    ),
    key(
        "cluster.load_margin_percent",
        "30",
        Number(0, 1_000),
        "Percentage by which a node's load must exceed its share before leaderships move; 0 \
         disables",
    ),
    key(
        "net.listen",
        "127.0.0.1:7400",
        Address,
        "Address on which this node listens for other nodes",
    ),
    key("net.advertise", "", Address, "Address that other nodes dial; defaults to net.listen"),
    key("net.insecure", "false", Switch, "Use plain TCP instead of mutual TLS; loopback only"),
    key(
        "net.max_clients",
        "256",
        Number(0, 65_536),
        "Maximum number of clients connected to this node at once",
    ),
    key("net.compress", "false", Switch, "Compress the data that this node sends, with lz4"),
    key("tls.ca", "", Path, "PEM file with the certificates of the cluster's CA"),
    key("tls.cert", "", Path, "PEM file with this node's certificate"),
    key("tls.key", "", Path, "PEM file with this node's private key"),
    key("discovery.seeds", "", Addresses, "Addresses of nodes to contact to find the cluster"),
    key("discovery.dns", "", DnsName, "HOST:PORT or SRV name that resolves to seed nodes"),
    key(
        "discovery.retry_min_ms",
        "100",
        Number(1, 60_000),
        "Initial delay between discovery attempts",
    ),
    key(
        "discovery.retry_max_ms",
        "5000",
        Number(1, 600_000),
        "Maximum delay between discovery attempts",
    ),
    key(
        "timing.heartbeat_ms",
        "50",
        Number(5, 10_000),
        "Leader heartbeat interval; must exceed the round-trip time between any two nodes",
    ),
    key("timing.election_min_ms", "150", Number(15, 60_000), "Minimum election timeout"),
    key(
        "timing.election_max_ms",
        "300",
        Number(20, 120_000),
        "Maximum election timeout, and the duration of a leader's lease",
    ),
    key(
        "timing.peer_timeout_ms",
        "500",
        Number(50, 120_000),
        "Maximum silence before a peer is considered down",
    ),
    key(
        "timing.join_timeout_ms",
        "30000",
        Number(100, 3_600_000),
        "Time limit for joining the cluster",
    ),
    key(
        "timing.operation_timeout_ms",
        "60000",
        Number(100, 3_600_000),
        "Time limit for a membership operation",
    ),
    key(
        "timing.settle_ms",
        "5000",
        Number(0, 3_600_000),
        "How long a node must be up before it gets its leaderships back",
    ),
    key(
        "recovery.wait_ms",
        "0",
        Number(0, 2_592_000_000),
        "How long a node that discarded a log tail waits for absent voters before it risks losing \
         writes; 0 for no limit",
    ),
    key(
        "runtime.memory_bytes",
        "0",
        Number(0, 1 << 50),
        "Memory that the process may use; 0 for the limit of its container or machine",
    ),
    key("runtime.isolate_cluster", "true", Switch, "Whether replication has its own threads"),
    key("witness.url", "", Path, "Shared location that lets one of two nodes continue alone"),
    key(
        "witness.takeover_ms",
        "1000",
        Number(0, 3_600_000),
        "How long a node waits before it begins a takeover",
    ),
    key(
        "witness.max_gap_ms",
        "10000",
        Number(0, 3_600_000),
        "How long a read of the witness permits a takeover; at least 2000, or 0 for no limit",
    ),
    key(
        "log.segment_bytes",
        "67108864",
        Number(16 << 10, 1 << 30),
        "Size of a log segment; at most 16 MiB while events are small",
    ),
    key(
        "log.queue_bytes",
        "67108864",
        Number(64 << 10, 16 << 30),
        "Maximum bytes queued for writing",
    ),
    key(
        "log.cached_heads",
        "262144",
        Number(1, 1 << 32),
        "Number of entities whose latest sequence number is cached in memory",
    ),
    key(
        "log.unsealed_segments",
        "4",
        Number(1, 256),
        "Maximum number of full segments waiting to be sealed",
    ),
    key(
        "log.copy_bytes_per_s",
        "0",
        Number(0, 16 << 30),
        "Rate limit for sending copies of whole shards, in bytes per second; 0 for no limit",
    ),
    key(
        "log.max_payload_bytes",
        "1048576",
        Number(1, 32 << 20),
        "Maximum size of one event in bytes",
    ),
    key("log.max_batch_events", "4096", Number(1, 65_536), "Maximum number of events in one batch"),
    key(
        "log.max_batch_bytes",
        "16777216",
        Number(1 << 10, 48 << 20),
        "Maximum size of one batch in bytes",
    ),
    key(
        "scrub.interval_ms",
        "86400000",
        Number(0, 31_536_000_000),
        "Pause between two passes of the background scrub; 0 disables it",
    ),
    key(
        "scrub.bytes_per_s",
        "8388608",
        Number(0, 16 << 30),
        "Rate limit for the scrub's reads, in bytes per second; 0 for no limit",
    ),
    key(
        "cluster.bootstrap_expect",
        "0",
        Number(0, 64),
        "Form a new cluster once nodes 1 to this number are empty and see each other; 0 disables",
    ),
    key(
        "cluster.auto_split",
        "true",
        Switch,
        "Split shards as nodes join; if unset, only a cluster with the default shards does",
    ),
    key(
        "cluster.state_replicas",
        "5",
        Number(1, 4096),
        "Most replicas of shard 0, which has the cluster's state; at least the replication factor",
    ),
    key("deny.nodes", "", Names, "Numbers of nodes whose certificates are rejected"),
    key("deny.certificates", "", Names, "SHA-256 fingerprints of certificates that are rejected"),
    key(
        "journal.url",
        "",
        Path,
        "Database that stores all events and snapshots instead of the nodes",
    ),
    key("journal.schema", "duractor", Name, "Schema of the cluster's tables in that database"),
    key(
        "journal.lease_ms",
        "3000",
        Number(500, 600_000),
        "Time after which other nodes take over the shards of a node that does not reach the database",
    ),
    key(
        "journal.poll_ms",
        "250",
        Number(10, 60_000),
        "Interval at which a node polls the database for changes",
    ),
    key(
        "journal.notify",
        "true",
        Switch,
        "Use LISTEN and NOTIFY to see changes before the next poll",
    ),
    key(
        "journal.connections",
        "6",
        Number(1, 256),
        "Maximum number of a node's connections for reads and snapshots",
    ),
    key(
        "journal.timeout_ms",
        "10000",
        Number(100, 600_000),
        "Time limit of one request to the database",
    ),
    key(
        "journal.allow_plaintext",
        "false",
        Switch,
        "Leave an unencrypted database so, and use the encryption keys only for backups and local files",
    ),
    key("tier.url", "", Path, "Where old events move; if it is unset again, they come back"),
    key(
        "tier.local_bytes",
        "17179869184",
        Number(64 << 10, 1 << 50),
        "Disk space for the log, beyond which the oldest events move",
    ),
    key(
        "tier.after_ms",
        "0",
        Number(0, 3_153_600_000_000),
        "Age at which events move regardless of space; 0 for never",
    ),
    key("tier.cache_bytes", "268435456", Number(64 << 10, 1 << 40), "Memory for tiered events"),
    key(
        "tier.keep_ms",
        "604800000",
        Number(0, 3_153_600_000_000),
        "How long replaced objects are kept for old snapshots of the volume",
    ),
    key("tier.detect_clones", "true", Switch, "Whether a cloned volume counts as a copy"),
    key("backup.url", "", Path, "Where backups are written; enables continuous backup"),
    key("backup.interval_ms", "1000", Number(50, 3_600_000), "Time between two restore points"),
    key(
        "backup.full_interval_ms",
        "86400000",
        Number(0, 31_536_000_000),
        "Time between two full backups; 0 for only the first",
    ),
    key(
        "backup.keep_ms",
        "604800000",
        Number(0, 3_153_600_000_000),
        "How far back restore points are kept",
    ),
    key(
        "backup.keep_count",
        "2",
        Number(1, 1000),
        "Number of full backups that are kept regardless of their age",
    ),
    key(
        "backup.bytes_per_s",
        "134217728",
        Number(0, 1 << 40),
        "Rate limit for backups across the cluster; 0 for no limit",
    ),
    key(
        "backup.restore_if_empty",
        "false",
        Switch,
        "Restore the newest point from backup.url before forming a cluster that has no data",
    ),
    key(
        "backup.restore_paused",
        "false",
        Switch,
        "Pause deliveries and reminders after that restore, even if it continues the same deployment",
    ),
    key(
        "backup.read_back_interval_ms",
        "3600000",
        Number(0, 31_536_000_000),
        "Pause between two passes that read all backups back",
    ),
    key(
        "backup.read_back_per_min",
        "15",
        Number(0, 1 << 30),
        "Objects that such a pass reads each minute; 0 for no limit",
    ),
    key("backup.detect_copies", "true", Switch, "Whether a copied directory needs a confirmation"),
    key("backup.check_if_empty", "true", Switch, "Whether an empty node first checks for backups"),
    key("admin.listen", "", Address, "Address of the admin API, the dashboard and the metrics"),
    key("admin.token", "", Path, "A bearer token with all rights"),
    key("admin.users_file", "", Path, "TOML file with the users of the admin API and their roles"),
    key("admin.tls_cert", "", Path, "PEM file with the admin server's certificate; enables TLS"),
    key("admin.tls_key", "", Path, "PEM file with the admin server's private key"),
    key("admin.client_ca", "", Path, "PEM file with the CA of the admin users' certificates"),
    key(
        "admin.allow_plaintext",
        "false",
        Switch,
        "Listen beyond loopback without TLS, as behind a proxy",
    ),
    key("admin.open_metrics", "false", Switch, "Serve /metrics without credentials"),
    key(
        "admin.max_body_bytes",
        "65536",
        Number(1 << 10, 16 << 20),
        "Maximum size of a request body in bytes",
    ),
    key("admin.max_page", "1000", Number(1, 10_000), "Maximum number of items in one response"),
    key(
        "admin.requests_per_s",
        "200",
        Number(1, 1_000_000),
        "Maximum requests per second for each user of the admin API",
    ),
    key("admin.webhook_url", "", Path, "URL to which cluster events are posted"),
    key("admin.webhook_token", "", Path, "Bearer token to send to the webhook"),
    key(
        "admin.audit_bytes",
        "1099511627776",
        Number(16 << 10, 1 << 40),
        "Size limit of the audit log",
    ),
    key("encryption.key_file", "", Path, "File with the encryption keys; enables encryption"),
    key("encryption.key_env", "", Name, "Environment variable with the encryption keys"),
    key("encryption.key_command", "", Path, "Shell command that prints the encryption keys"),
    key("log.compression", "auto", Name, "Compression of sealed files; auto is lz4 if encrypted"),
    key(
        "erasure.deadline_ms",
        "3600000",
        Number(1000, 31_536_000_000),
        "Time within which an erasure must be complete on every node; later, it is overdue",
    ),
    key(
        "erasure.interval_ms",
        "10000",
        Number(0, 86_400_000),
        "Shortest pause between two purges of a node's files; erasures share the next purge",
    ),
    key(
        "projections.max_deletion_delay_ms",
        "315360000000",
        Number(0, 315_360_000_000),
        "Longest time that an event is kept from deletion for a projection that has not read it",
    ),
    key(
        "tenants.commands_per_s",
        "0",
        Number(0, MAX_RATE as u64),
        "Commands per second that this node admits for each named tenant; 0 for no limit",
    ),
    key(
        "tenants.burst_ms",
        "1000",
        Number(1, 3_600_000),
        "How much of its rate a tenant can save up and use at once",
    ),
    key("tenants.overrides", "", Names, "Rate limits of individual tenants, such as acme=500"),
    key(
        "site.name",
        "",
        Name,
        "This cluster's name among its sites; enables replication between them",
    ),
    key(
        "site.address",
        "",
        Path,
        "Address that standbys give to callers while this site is the primary",
    ),
    key(
        "site.peers",
        "",
        Names,
        "Admin APIs of the sites, such as east=https://east.example.org:9400",
    ),
    key("site.follow", "", Name, "Site of which a new, empty cluster becomes a standby"),
    key("site.backup_url", "", Path, "That site's backup.url, to read its changes from there"),
    key("site.interval_ms", "250", Number(20, 3_600_000), "Time between two requests for changes"),
    key(
        "site.delay_ms",
        "0",
        Number(0, 2_592_000_000),
        "How long a standby waits before it applies changes",
    ),
    key(
        "site.bytes_per_s",
        "0",
        Number(0, 1 << 40),
        "Rate limit for the changes that this site receives; 0 for no limit",
    ),
    key("site.compress", "true", Switch, "Compress the changes that this site receives"),
    key(
        "site.max_pause_ms",
        "5000",
        Number(500, 60_000),
        "How long a primary stays paused for a switchover",
    ),
    key(
        "site.startup_wait_ms",
        "3000",
        Number(0, 86_400_000),
        "How long a starting primary waits for silent peers",
    ),
    key("site.allow_plaintext", "false", Switch, "Store an encrypted site's data without a key"),
    key("site.token", "", Path, "Bearer token for the other sites"),
    key("site.tls_ca", "", Path, "PEM file with the CA of the other sites' admin servers"),
    key("site.tls_cert", "", Path, "PEM file with the client certificate for the other sites"),
    key("site.tls_key", "", Path, "PEM file with that certificate's private key"),
    key("kafka.servers", "", Addresses, "Kafka brokers to contact first"),
    key("kafka.tls", "false", Switch, "Use TLS for Kafka; kafka.ca and kafka.cert imply this"),
    key("kafka.ca", "", Path, "CA of the Kafka brokers' certificates, instead of the system's"),
    key("kafka.cert", "", Path, "Client certificate for mutual TLS with Kafka"),
    key("kafka.key", "", Path, "Private key of kafka.cert"),
    key(
        "kafka.mechanism",
        "SCRAM-SHA-512",
        Name,
        "SASL mechanism: SCRAM-SHA-512, SCRAM-SHA-256 or PLAIN",
    ),
    key("kafka.username", "", Path, "SASL user name"),
    key("kafka.password", "", Path, "SASL password"),
    key(
        "kafka.properties_file",
        "",
        Path,
        "File with further librdkafka settings, as NAME=VALUE lines",
    ),
    key("kafka.allow_compacted", "false", Switch, "Let sources read topics that may be compacted"),
    key("nats.url", "", Path, "URLs of NATS servers, separated by commas"),
    key("nats.ca", "", Path, "CA of the NATS servers' certificates, instead of the system's"),
    key("nats.cert", "", Path, "Client certificate for mutual TLS with NATS"),
    key("nats.key", "", Path, "Private key of nats.cert"),
    key("nats.username", "", Path, "NATS user name"),
    key("nats.password", "", Path, "Password of nats.username, or a token without it"),
    key("nats.credentials_file", "", Path, "NATS .creds file, or a file with an NKey seed"),
    key("nats.domain", "", Path, "JetStream domain of the streams, if not the server's own"),
];

impl Key {
    /// Returns the key with the given name.
    #[must_use]
    pub fn find(name: &str) -> Option<&'static Key> {
        KEYS.iter().find(|key| key.name == name)
    }

    /// Returns the name of the environment variable that sets this key.
    #[must_use]
    pub fn variable(&self) -> String {
        format!("DURACTOR_{}", self.name.replace('.', "_").to_uppercase())
    }

    /// Returns the name of the flag that sets this key, without the leading dashes.
    #[must_use]
    pub fn flag(&self) -> String {
        self.name.replace(['.', '_'], "-")
    }

    /// Returns whether the key's value is never shown.
    #[must_use]
    pub fn is_secret(&self) -> bool {
        matches!(
            self.kind(),
            Kind::Token | Kind::Url | Kind::Database | Kind::Command | Kind::Password
        )
    }

    /// Returns a description of the allowed values.
    #[must_use]
    pub fn range(&self) -> String {
        let or_empty = if self.default.is_empty() { ", or empty" } else { "" };
        match (self.kind(), self.allowed) {
            (_, Number(min, max)) if self.name == "node.number" => format!(
                "{min} to {max}, \"hostname\", \"certificate\" or a name such as \"orders-0\""
            ),
            (Kind::Quantity(unit), Number(min, max)) => format!("{min} to {max}{}", unit.suffix()),
            (_, Number(min, max)) => format!("{min} to {max}"),
            (Kind::NodeNumbers, _) => "a list of node numbers".into(),
            (Kind::TenantLimits, _) => "a list of TENANT=COMMANDS_PER_SECOND".into(),
            (Kind::SitePeers, _) => "a list of SITE=URL".into(),
            (Kind::Text | Kind::Password, _) => "any text".into(),
            (Kind::Fingerprints, _) => "a list of SHA-256 fingerprints".into(),
            (Kind::Token, _) => "printable ASCII characters without spaces, or empty".into(),
            (Kind::Url, _) => "an HTTP or HTTPS URL, or empty".into(),
            (Kind::Database, _) => "a URL such as postgres://USER@HOST/DATABASE, or empty".into(),
            (Kind::Location, _) => "a file://, s3://, gs:// or az:// URL, or empty".into(),
            (Kind::Command, _) => "a shell command, or empty".into(),
            (Kind::Variable, _) => "the name of an environment variable, or empty".into(),
            (Kind::Compression, _) => "auto, lz4 or none".into(),
            (_, Switch) => "true or false".into(),
            (_, Name) => format!("1 to 64 letters, digits, '-', '_' or '.'{or_empty}"),
            (_, Names) => "a list of names of 1 to 64 letters, digits, '-', '_' or '.'".into(),
            (_, Version) => "a version such as 1.4.0 or 2.0.0-rc.1, or empty".into(),
            (_, Path) => format!("a path{or_empty}"),
            (_, Address) => format!("HOST:PORT{or_empty}"),
            (_, Addresses) => "a list of HOST:PORT".into(),
            (_, DnsName) => {
                "HOST:PORT, an SRV name such as _raft._tcp.example.org, or empty".into()
            }
        }
    }

    pub(super) fn kind(&self) -> Kind {
        Kind::of(self.name, matches!(self.allowed, Number(..)))
    }

    pub(super) fn is_list(&self) -> bool {
        matches!(self.allowed, Names | Addresses)
    }

    /// Returns the section, and the name within it.
    pub(super) fn split(&self) -> (&'static str, &'static str) {
        self.name.split_once('.').unwrap_or(("", self.name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_unique_and_described() {
        for key in KEYS {
            assert!(!key.help.is_empty() && key.name.contains('.'));
        }
        let mut names: Vec<_> = KEYS.iter().map(Key::flag).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), KEYS.len(), "names are unique");
    }
}
