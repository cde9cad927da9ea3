//! Settings of a node and of its cluster.

use std::{fmt, path::PathBuf};

use duractor_journal::Timing;

use super::{declare::section, error::redact};
use crate::net::link::FIRST_CLIENT;

section! {
    /// Settings of this node.
    NodeSection = "node" {
        /// This node's number within the cluster. Numbers start at 1.
        number: u32 = 1 => Number(1, FIRST_CLIENT as u64 - 1),
        /// Directory for all of this node's data.
        data_dir: PathBuf = "data" => Path,
        /// This node's roles; shards can be bound to nodes with a role.
        roles: Vec<String> => Names,
        /// Failure domain; replicas are spread across zones first. All nodes without a zone count
        /// as one zone.
        zone: String => Name,
        /// Failure domain within a zone; replicas are spread across racks next.
        rack: String => Name,
        /// Application version, such as 1.4.0.
        version: String => Version,
        /// This node's capacity relative to other nodes.
        weight: u32 = 100 => Number(1, 10_000),
    }
}

section! {
    /// Cluster settings.
    ClusterSection = "cluster" {
        /// Cluster name; nodes of other clusters are rejected.
        name: String = "duractor" => Name,
        /// Number of shards in a new cluster, which can split them later; 12 with journal.url. An
        /// existing cluster keeps its shard count.
        shards: u16 = 3 => Number(1, 1024),
        /// Number of nodes that store each event in a new cluster.
        replication: u8 = 3 => Number(1, 9),
        /// Maximum number of groups that may add replicas at once.
        moves: usize = 2 => Number(1, 64),
        /// How long a node may be unreachable before its replicas move to other nodes until it
        /// returns.
        replace_after_ms: u64 = 300_000 => Number(1_000, 2_592_000_000),
        /// Time limit for transferring leaderships during shutdown; 0 disables the transfer.
        hand_over_ms: u64 = 10_000 => Number(0, 600_000),
        /// Percentage by which a node's load must exceed its share before leaderships move; 0
        /// disables.
        load_margin_percent: u64 = 30 => Number(0, 1_000),
    }
}

section! {
    /// Network settings.
    NetSection = "net" {
        /// Address on which this node listens for other nodes. This is a `HOST:PORT`.
        listen: String = "127.0.0.1:7400" => Address,
        /// Address that other nodes dial; defaults to net.listen.
        advertise: String => Address,
        /// Use plain TCP instead of mutual TLS; loopback only.
        insecure: bool = false => Switch,
        /// Maximum number of clients connected to this node at once.
        max_clients: usize = 256 => Number(0, 65_536),
    }
}

section! {
    @without_debug
    /// PEM files for mutual TLS. Set either all of them or none.
    TlsSection = "tls" {
        /// PEM file with the certificates of the cluster's CA.
        ca: PathBuf => Path,
        /// PEM file with this node's certificate.
        cert: PathBuf => Path,
        /// PEM file with this node's private key. Only the path is stored here.
        key: PathBuf => Path,
    }
}

impl fmt::Debug for TlsSection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let show = |path: &PathBuf| redact(&path.to_string_lossy()).to_owned();
        let mut shown = f.debug_struct("TlsSection");
        shown.field("ca", &show(&self.ca)).field("cert", &show(&self.cert));
        shown.field("key", &show(&self.key)).finish()
    }
}

section! {
    /// Node discovery settings.
    DiscoverySection = "discovery" {
        /// Addresses of nodes to contact to find the cluster. Each is a `HOST:PORT`.
        seeds: Vec<String> => Addresses,
        /// HOST:PORT or SRV name that resolves to seed nodes.
        dns: String => DnsName,
        /// Initial delay between discovery attempts.
        retry_min_ms: u64 = 100 => Number(1, 60_000),
        /// Maximum delay between discovery attempts.
        retry_max_ms: u64 = 5000 => Number(1, 600_000),
    }
}

section! {
    /// Intervals and timeouts, in milliseconds.
    TimingSection = "timing" {
        /// Leader heartbeat interval; must exceed the round-trip time between any two nodes.
        heartbeat_ms: u64 = Timing::DEFAULT.heartbeat_ms => Number(5, 10_000),
        /// Minimum election timeout.
        election_min_ms: u64 = Timing::DEFAULT.election_min_ms => Number(15, 60_000),
        /// Maximum election timeout, and the duration of a leader's lease.
        election_max_ms: u64 = Timing::DEFAULT.election_max_ms => Number(20, 120_000),
        /// Maximum silence before a peer is considered down.
        peer_timeout_ms: u64 = 500 => Number(50, 120_000),
        /// Time limit for joining the cluster.
        join_timeout_ms: u64 = 30_000 => Number(100, 3_600_000),
        /// Time limit for a membership operation.
        operation_timeout_ms: u64 = 60_000 => Number(100, 3_600_000),
        /// How long a node must be up before it gets its leaderships back.
        settle_ms: u64 = 5000 => Number(0, 3_600_000),
    }
}

section! {
    /// Settings for recovery after a crash.
    #[non_exhaustive]
    RecoverySection = "recovery" {
        /// How long a node that discarded a log tail waits for absent voters before it risks losing
        /// writes; 0 for no limit. See
        /// [`Cluster::skip_absent_voters`](crate::cluster::Cluster::skip_absent_voters).
        wait_ms: u64 = 0 => Number(0, 2_592_000_000),
    }
}

section! {
    /// Nodes and certificates that are rejected although the cluster's CA has signed them.
    #[non_exhaustive]
    DenySection = "deny" {
        /// Numbers of nodes whose certificates are rejected. They are in decimal.
        nodes: Vec<String> => NodeNumbers,
        /// SHA-256 fingerprints of certificates that are rejected. Each has 64 lower-case
        /// hexadecimal digits.
        certificates: Vec<String> => Fingerprints,
    }
}
