//! The configuration types. See [`keys`](super::keys) for each key's meaning and allowed values.

use std::{collections::BTreeMap, fmt, path::PathBuf, sync::Arc, time::Duration};

use duractor_journal::{Limits, LogConfig, NodeId, Timing, id::DEFAULT_SHARDS};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    admin::AdminSection,
    backend::BackendSettings,
    backup::BackupSection,
    broker::{KafkaSection, NatsSection},
    encryption::{EncryptionSection, LogCompression},
    erasure::ErasureSection,
    error::{ConfigError, Problem, redact},
    journal::JournalSection,
    keys::{KEYS, Key},
    projections::ProjectionsSection,
    runtime::RuntimeSection,
    site::SiteSection,
    sources::{DEFAULT, PROGRAM, Provenance},
    tenants::TenantsSection,
    tier::TierSection,
    witness::WitnessSection,
};

/// All settings of a node. Built by a [`Loader`](super::Loader); [`Config::default`] returns the
/// defaults.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Settings of this node.
    pub node: NodeSection,
    /// Cluster settings.
    pub cluster: ClusterSection,
    /// Network settings.
    pub net: NetSection,
    /// TLS certificates.
    pub tls: TlsSection,
    /// Node discovery.
    pub discovery: DiscoverySection,
    /// Intervals and timeouts.
    pub timing: TimingSection,
    /// Log settings.
    pub log: LogSection,
    /// Settings of the background scrub.
    #[serde(default)]
    pub scrub: ScrubSection,
    /// The source of each value.
    #[serde(skip)]
    pub(super) origins: BTreeMap<String, String>,
    /// Recovery after a crash.
    #[serde(default)]
    pub recovery: RecoverySection,
    /// The value of `cluster.bootstrap_expect`. [`ClusterSection`] cannot gain fields.
    #[serde(default)]
    pub bootstrap_expect: u32,
    /// Nodes and certificates that are rejected.
    #[serde(default)]
    pub deny: DenySection,
    /// Settings of the admin API.
    #[serde(default)]
    pub admin: AdminSection,
    /// Settings of erasure.
    #[serde(default)]
    pub erasure: ErasureSection,
    /// Settings of continuous backup.
    #[serde(default)]
    pub backup: BackupSection,
    /// Settings of encryption at rest.
    #[serde(default)]
    pub encryption: EncryptionSection,
    /// The value of `log.compression`. [`LogSection`] cannot gain fields.
    #[serde(default)]
    pub log_compression: LogCompression,
    /// Settings of projections.
    #[serde(default)]
    pub projections: ProjectionsSection,
    /// `None` if the configuration was deserialized.
    #[serde(skip)]
    pub(super) provenance: Option<Arc<Provenance>>,
    /// The rate limits of tenants.
    #[serde(default)]
    pub tenants: TenantsSection,
    /// Settings of a journal in an external database.
    #[serde(default)]
    pub journal: JournalSection,
    /// Settings of replication between clusters.
    #[serde(default)]
    pub site: SiteSection,
    /// The value of `cluster.auto_split`. [`ClusterSection`] cannot gain fields.
    #[serde(default)]
    pub auto_split: bool,
    /// The value of `cluster.state_replicas`.
    #[serde(default = "default_state_replicas")]
    pub state_replicas: u16,
    /// The value of `net.compress`. [`NetSection`] cannot gain fields.
    #[serde(default)]
    pub net_compress: bool,
    /// Settings of the witness of a two-node cluster.
    #[serde(default)]
    pub witness: WitnessSection,
    /// Settings of tiered history.
    #[serde(default)]
    pub tier: TierSection,
    /// Settings of the node's memory and threads.
    #[serde(default)]
    pub runtime: RuntimeSection,
    /// Settings of the Kafka client.
    #[serde(default)]
    pub kafka: KafkaSection,
    /// Settings of the NATS client.
    #[serde(default)]
    pub nats: NatsSection,
}

fn default_state_replicas() -> u16 {
    Config::default().state_replicas
}

/// An effective setting. Returned by [`Config::settings`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Setting {
    /// The key, such as `node.number`.
    pub key: &'static str,
    /// The value as JSON text, or a placeholder for a secret.
    pub value: String,
    /// The source of the value.
    pub origin: String,
}

macro_rules! section {
    ($(#[$doc:meta])* $name:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(deny_unknown_fields)]
        pub struct $name { $($(#[$field_doc])* pub $field: $type,)* }
    };
}

section! {
    /// Settings of this node.
    NodeSection {
        /// The node's number within the cluster, starting at 1.
        number: u32,
        /// The directory for all of the node's data.
        data_dir: PathBuf,
        /// The node's roles.
        roles: Vec<String>,
        /// The node's zone. All nodes without a zone count as one zone.
        zone: String,
        /// The node's rack within its zone.
        rack: String,
        /// The version of the application.
        version: String,
        /// The node's capacity relative to other nodes.
        weight: u32,
    }
}
section! {
    /// Cluster settings.
    ClusterSection {
        /// The cluster's name.
        name: String,
        /// The number of shards in a new cluster. An existing cluster keeps its shard count.
        shards: u16,
        /// The number of nodes that store each event in a new cluster.
        replication: u8,
        /// The maximum number of groups that may add replicas at once.
        moves: usize,
        /// How long a node may be unreachable before its replicas are reassigned, in milliseconds.
        replace_after_ms: u64,
        /// The time limit for transferring leaderships during shutdown, in milliseconds.
        hand_over_ms: u64,
        /// The percentage by which a node's load must exceed its share before leaderships are
        /// moved.
        load_margin_percent: u64,
    }
}
section! {
    /// Network settings.
    NetSection {
        /// The address on which this node listens, as `HOST:PORT`.
        listen: String,
        /// The address that other nodes dial. If empty, `listen` is used.
        advertise: String,
        /// Whether to use plain TCP instead of mutual TLS. Allowed only on loopback.
        insecure: bool,
        /// The maximum number of clients connected to this node at once.
        max_clients: usize,
    }
}
/// PEM files for mutual TLS. Set either all of them or none.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsSection {
    /// The certificates of the cluster's CA.
    pub ca: PathBuf,
    /// This node's certificate.
    pub cert: PathBuf,
    /// This node's private key. Only the path is stored here.
    pub key: PathBuf,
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
    DiscoverySection {
        /// Addresses of seed nodes, as `HOST:PORT`.
        seeds: Vec<String>,
        /// A DNS name that resolves to nodes: `HOST:PORT`, or the name of an SRV record.
        dns: String,
        /// The initial delay between attempts, in milliseconds.
        retry_min_ms: u64,
        /// The maximum delay between attempts, in milliseconds.
        retry_max_ms: u64,
    }
}
section! {
    /// Intervals and timeouts, in milliseconds.
    TimingSection {
        /// The leader's heartbeat interval.
        heartbeat_ms: u64,
        /// The minimum election timeout.
        election_min_ms: u64,
        /// The maximum election timeout, and the duration of a leader's lease.
        election_max_ms: u64,
        /// The maximum silence before a peer is considered down.
        peer_timeout_ms: u64,
        /// The time limit for joining the cluster.
        join_timeout_ms: u64,
        /// The time limit for a membership operation.
        operation_timeout_ms: u64,
        /// How long a node must be up before it gets its leaderships back.
        settle_ms: u64,
    }
}
section! {
    /// Settings for recovery after a crash.
    #[derive(Default)]
    #[non_exhaustive]
    RecoverySection {
        /// How long a replica that discarded a log tail waits for absent voters, in milliseconds.
        /// 0 waits indefinitely. Any other value can lose acknowledged writes; see
        /// [`Cluster::skip_absent_voters`](crate::cluster::Cluster::skip_absent_voters).
        wait_ms: u64,
    }
}
section! {
    /// Log settings. See [`LogConfig`].
    LogSection {
        /// The size of a segment in bytes.
        segment_bytes: u64,
        /// The maximum bytes queued for writing. Beyond this, appends are rejected as busy.
        queue_bytes: usize,
        /// The number of entity heads cached in memory.
        cached_heads: usize,
        /// The maximum number of full segments waiting to be sealed.
        unsealed_segments: usize,
        /// The node's total rate limit for sending copies of whole shards, in bytes per second. 0
        /// means no limit.
        copy_bytes_per_s: u64,
        /// The maximum size of one event's payload in bytes.
        max_payload_bytes: usize,
        /// The maximum number of events in one batch.
        max_batch_events: usize,
        /// The maximum size of one batch in bytes.
        max_batch_bytes: usize,
    }
}

section! {
    /// Settings of the background scrub. See [`LogConfig::scrub_interval_ms`].
    #[non_exhaustive]
    ScrubSection {
        /// The pause between two passes, in milliseconds. 0 disables the scrub.
        interval_ms: u64,
        /// The rate limit for its reads, in bytes per second. 0 means no limit.
        bytes_per_s: u64,
    }
}

section! {
    /// Nodes and certificates that are rejected although the cluster's CA has signed them.
    #[derive(Default)]
    #[non_exhaustive]
    DenySection {
        /// Node numbers, in decimal.
        nodes: Vec<String>,
        /// SHA-256 fingerprints of certificates, each as 64 lower-case hexadecimal digits.
        certificates: Vec<String>,
    }
}

impl Default for ScrubSection {
    fn default() -> Self {
        let log = LogConfig::new("");
        Self { interval_ms: log.scrub_interval_ms, bytes_per_s: log.scrub_bytes_per_s }
    }
}

impl Config {
    /// Returns the settings with which a [`Backend`](super::backend::Backend) opens `journal.url`.
    #[must_use]
    pub fn backend_settings(&self) -> BackendSettings {
        let journal = &self.journal;
        BackendSettings {
            url: journal.url.clone(),
            schema: journal.schema.clone(),
            cluster: self.cluster.name.clone(),
            // A database has no cost per shard for a write.
            shards: self.chosen_shards().unwrap_or(DEFAULT_SHARDS),
            limits: self.log_config().limits,
            lease: Duration::from_millis(journal.lease_ms),
            poll: Duration::from_millis(journal.poll_ms),
            notify: journal.notify,
            connections: journal.connections,
            timeout: Duration::from_millis(journal.timeout_ms),
            keyring: self.encryption.loaded(),
            allow_plaintext: journal.allow_plaintext,
        }
    }

    /// Returns `cluster.shards`, unless it was left at its default.
    pub(crate) fn chosen_shards(&self) -> Option<u16> {
        let shards = self.cluster.shards;
        (self.origin_of("cluster.shards", &shards.into()) != DEFAULT).then_some(shards)
    }

    /// Returns whether a cluster that was formed with this many shards splits them by itself. A
    /// split cannot be undone, and an application that chose the number may depend on it.
    pub(crate) fn splits_automatically(&self, initial_shards: u16) -> bool {
        match self.origin_of("cluster.auto_split", &self.auto_split.into()) {
            DEFAULT => self.chosen_shards().is_none() && initial_shards <= self.cluster.shards,
            _ => self.auto_split,
        }
    }

    /// Returns this node's number.
    #[must_use]
    pub fn node_id(&self) -> NodeId {
        NodeId(self.node.number)
    }

    /// Returns the address that other nodes dial.
    #[must_use]
    pub fn advertised(&self) -> &str {
        if self.net.advertise.is_empty() { &self.net.listen } else { &self.net.advertise }
    }

    /// Returns the heartbeat and election timing of the journal groups.
    #[must_use]
    pub fn timing(&self) -> Timing {
        let TimingSection { heartbeat_ms, election_min_ms, election_max_ms, .. } = self.timing;
        Timing { heartbeat_ms, election_min_ms, election_max_ms }
    }

    /// Returns the settings of the node's log, which is stored in `log` within the data directory.
    ///
    /// It loads no keys. To open an encrypted log yourself, set [`LogConfig::keyring`] to the result
    /// of [`EncryptionSection::keyring`].
    #[must_use]
    pub fn log_config(&self) -> LogConfig {
        let mut log = LogConfig::new(self.node.data_dir.join("log"));
        log.shards = self.chosen_shards().unwrap_or(log.shards);
        log.limits = Limits {
            max_payload_bytes: self.log.max_payload_bytes,
            max_batch_events: self.log.max_batch_events,
            max_batch_bytes: self.log.max_batch_bytes,
        };
        log.segment_bytes = self.log.segment_bytes;
        log.queue_bytes = self.log.queue_bytes;
        log.cached_heads = self.log.cached_heads;
        log.unsealed_segments = self.log.unsealed_segments;
        log.copy_bytes_per_s = self.log.copy_bytes_per_s;
        log.scrub_interval_ms = self.scrub.interval_ms;
        log.scrub_bytes_per_s = self.scrub.bytes_per_s;
        self.tier.apply(&mut log.tier);
        log.keyring = self.encryption.loaded();
        log.compress = match self.log_compression {
            LogCompression::Auto => None,
            chosen => Some(chosen == LogCompression::Lz4),
        };
        log
    }

    /// Returns the source of a key's value, such as `"default"` or `"the flag --node-number"`, or
    /// `None` if the key does not exist.
    #[must_use]
    pub fn origin(&self, key: &str) -> Option<&str> {
        self.origins.get(key).map(String::as_str)
    }

    /// Returns all effective values with their sources, one per line. Secrets are redacted.
    #[must_use]
    pub fn explain(&self) -> String {
        let line = |Setting { key, value, origin }| format!("{key} = {value}  # {origin}\n");
        self.settings().into_iter().map(line).collect()
    }

    /// Returns all effective values with their sources. Secrets are redacted.
    #[must_use]
    pub fn settings(&self) -> Vec<Setting> {
        let values = self.values().unwrap_or_default();
        let setting = |key: &Key| {
            let value = values.get(key.name).unwrap_or(&Value::Null);
            let text = match key.is_secret() && value != "" {
                true => Value::from("<secret>").to_string(),
                false => value.to_string(),
            };
            let origin = self.origin_of(key.name, value).to_owned();
            Setting { key: key.name, value: redact(&text).to_owned(), origin }
        };
        KEYS.iter().map(setting).collect()
    }

    /// Returns the source of a key that now has this value.
    pub(super) fn origin_of(&self, key: &str, value: &Value) -> &str {
        let loaded = self.provenance.as_ref().and_then(|it| it.values.get(key));
        self.origin(key).filter(|_| loaded == Some(value)).unwrap_or(PROGRAM)
    }

    /// Returns the value of every key, including the secrets.
    pub(super) fn values(&self) -> Result<BTreeMap<&'static str, Value>, ConfigError> {
        let mut tree = serde_json::to_value(self).map_err(conversion_error)?;
        tree["cluster"]["bootstrap_expect"] = self.bootstrap_expect.into();
        tree["cluster"]["auto_split"] = self.auto_split.into();
        tree["cluster"]["state_replicas"] = self.state_replicas.into();
        tree["log"]["compression"] = tree["log_compression"].take();
        tree["net"]["compress"] = self.net_compress.into();
        tree["encryption"]["key_command"] = self.encryption.key_command.expose().into();
        tree["site"]["token"] = self.site.token.expose().into();
        tree["journal"]["url"] = self.journal.url.expose().into();
        tree["kafka"]["password"] = self.kafka.password.expose().into();
        tree["nats"]["url"] = self.nats.url.expose().into();
        tree["nats"]["password"] = self.nats.password.expose().into();
        for (name, secret) in self.admin.secrets() {
            tree["admin"][name] = secret.expose().into();
        }
        Ok(KEYS.iter().map(|key| (key.name, tree[key.split().0][key.split().1].take())).collect())
    }

    /// Builds a configuration from the values of all keys. A later value replaces an earlier one.
    pub(super) fn from_values<'a>(
        values: impl Iterator<Item = (&'a &'static str, &'a Value)>,
    ) -> Result<Self, ConfigError> {
        let mut tree = Value::Null;
        for (key, value) in values {
            match key.split_once('.').unwrap_or_default() {
                ("cluster", name @ ("bootstrap_expect" | "auto_split" | "state_replicas")) => {
                    tree[name] = value.clone();
                }
                ("log", "compression") => tree["log_compression"] = value.clone(),
                ("net", "compress") => tree["net_compress"] = value.clone(),
                (section, name) => tree[section][name] = value.clone(),
            }
        }
        serde_json::from_value(tree).map_err(conversion_error)
    }
}

fn conversion_error(error: serde_json::Error) -> ConfigError {
    ConfigError { problems: vec![Problem::new("the configuration", PROGRAM, error.to_string())] }
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Config {{\n{}}}", self.explain())
    }
}

/// Formats like [`Config::explain`].
impl fmt::Display for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.explain())
    }
}

#[cfg(test)]
mod tests {
    use crate::config::Loader;

    #[test]
    fn only_default_shards_are_split_without_being_asked() {
        // The file, the shards in a database, and whether clusters of 1, 3 and 12 shards split.
        for (text, in_database, splits) in [
            ("", 12, [true, true, false]),
            ("cluster.shards = 3", 3, [false; 3]),
            ("cluster.auto_split = false", 12, [false; 3]),
            ("cluster.shards = 5\ncluster.auto_split = true", 5, [true; 3]),
        ] {
            let config = Loader::new().text("node.toml", text).load().expect("valid");
            assert_eq!(config.backend_settings().shards, in_database, "{text}");
            assert_eq!([1, 3, 12].map(|it| config.splits_automatically(it)), splits, "{text}");
        }
    }
}
