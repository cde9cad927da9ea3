//! [`Config`], which holds all sections.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use duractor_journal::{Limits, LogConfig, NodeId, Timing, id::DEFAULT_SHARDS};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    admin::AdminSection,
    backend::BackendSettings,
    backup::BackupSection,
    broker::{KafkaSection, NatsSection},
    cluster::{
        ClusterSection, DenySection, DiscoverySection, NetSection, NodeSection, RecoverySection,
        TimingSection, TlsSection,
    },
    declare::{Field, Row, Values, row},
    encryption::{EncryptionSection, LogCompression},
    erasure::ErasureSection,
    error::{ConfigError, Problem, redact},
    journal::JournalSection,
    log::{LogSection, ScrubSection},
    projections::ProjectionsSection,
    provenance::{DEFAULT, PROGRAM, Provenance},
    runtime::RuntimeSection,
    site::SiteSection,
    tenants::TenantsSection,
    tier::TierSection,
    witness::WitnessSection,
};

/// Declares [`Config`]. An entry is a section, or a key as in `section!`, followed by its name.
macro_rules! config {
    ($(
        $(#[doc = $doc:literal])+ $(#[serde($($serde:tt)*)])?
        $field:ident: $type:ty
        $(= $default:expr => $kind:ident $(($min:expr, $max:expr))? as $name:literal)?,
    )*) => {
        /// All settings of a node. Built by a [`Loader`](super::Loader); [`Config::default`]
        /// returns the defaults.
        #[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(deny_unknown_fields)]
        pub struct Config {
            $($(#[doc = $doc])+ $(#[serde($($serde)*)])? pub $field: $type,)*
            /// The source of each value.
            #[serde(skip)]
            pub(super) origins: BTreeMap<String, String>,
            /// `None` if the configuration was deserialized.
            #[serde(skip)]
            pub(super) provenance: Option<Arc<Provenance>>,
        }

        /// The keys of each field of [`Config`].
        pub(super) const ROWS: &[&[Row]] = &[$(config!(
            @rows concat!($($doc),+), $type $(, $name, $default, $kind $(($min, $max))?)?
        )),*];

        /// The keys that are outside their sections, with their fields.
        const OWN_KEYS: &[(&str, &str)] = &[$($(($name, stringify!($field)),)?)*];

        impl Config {
            fn add_values(&self, values: &mut Values) -> serde_json::Result<()> {
                $(config!(@add self.$field, values $(, $name)?);)*
                Ok(())
            }
        }
    };
    (@rows $doc:expr, $type:ty) => { <$type>::ROWS };
    (@rows $doc:expr, $type:ty, $name:literal, $default:expr, $($kind:tt)+) => {
        &[row!($name, $doc, $type, [$default], $($kind)+)]
    };
    (@add $section:expr, $values:ident) => { $section.add_values($values)? };
    (@add $field:expr, $values:ident, $name:literal) => { $values.insert($name, $field.value()?) };
}

// The order is that of the reference page. A key is a field here if its section is exhaustive, and
// so cannot gain fields.
config! {
    /// Settings of this node.
    node: NodeSection,
    /// Cluster settings.
    cluster: ClusterSection,
    /// Network settings.
    net: NetSection,
    /// Compress the data that this node sends, with lz4. This is `net.compress`.
    #[serde(default)]
    net_compress: bool = false => Switch as "net.compress",
    /// TLS certificates.
    tls: TlsSection,
    /// Node discovery.
    discovery: DiscoverySection,
    /// Intervals and timeouts.
    timing: TimingSection,
    /// Recovery after a crash.
    #[serde(default)]
    recovery: RecoverySection,
    /// Settings of the node's memory and threads.
    #[serde(default)]
    runtime: RuntimeSection,
    /// Settings of the witness of a two-node cluster.
    #[serde(default)]
    witness: WitnessSection,
    /// Log settings.
    log: LogSection,
    /// Settings of the background scrub.
    #[serde(default)]
    scrub: ScrubSection,
    /// Form a new cluster once nodes 1 to this number are empty and see each other; 0 disables.
    /// This is `cluster.bootstrap_expect`.
    #[serde(default)]
    bootstrap_expect: u32 = 0 => Number(0, 64) as "cluster.bootstrap_expect",
    /// Split shards as nodes join; if unset, only a cluster with the default shards does. This is
    /// `cluster.auto_split`.
    #[serde(default)]
    auto_split: bool = true => Switch as "cluster.auto_split",
    /// Most replicas of shard 0, which has the cluster's state; at least the replication factor.
    /// This is `cluster.state_replicas`.
    #[serde(default = "default_state_replicas")]
    state_replicas: u16 = 5 => Number(1, 4096) as "cluster.state_replicas",
    /// Nodes and certificates that are rejected.
    #[serde(default)]
    deny: DenySection,
    /// Settings of a journal in an external database.
    #[serde(default)]
    journal: JournalSection,
    /// Settings of tiered history.
    #[serde(default)]
    tier: TierSection,
    /// Settings of continuous backup.
    #[serde(default)]
    backup: BackupSection,
    /// Settings of the admin API.
    #[serde(default)]
    admin: AdminSection,
    /// Settings of encryption at rest.
    #[serde(default)]
    encryption: EncryptionSection,
    /// Compression of sealed files; auto is lz4 if encrypted. This is `log.compression`.
    #[serde(default)]
    log_compression: LogCompression = "auto" => Compression as "log.compression",
    /// Settings of erasure.
    #[serde(default)]
    erasure: ErasureSection,
    /// Settings of projections.
    #[serde(default)]
    projections: ProjectionsSection,
    /// The rate limits of tenants.
    #[serde(default)]
    tenants: TenantsSection,
    /// Settings of replication between clusters.
    #[serde(default)]
    site: SiteSection,
    /// Settings of the Kafka client.
    #[serde(default)]
    kafka: KafkaSection,
    /// Settings of the NATS client.
    #[serde(default)]
    nats: NatsSection,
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
        let setting = |Row { key, kind }: &Row| {
            let value = values.get(key.name).unwrap_or(&Value::Null);
            let text = match kind.is_secret() && value != "" {
                true => Value::from("<secret>").to_string(),
                false => value.to_string(),
            };
            let origin = self.origin_of(key.name, value).to_owned();
            Setting { key: key.name, value: redact(&text).to_owned(), origin }
        };
        ROWS.iter().copied().flatten().map(setting).collect()
    }

    /// Returns the source of a key that now has this value.
    pub(super) fn origin_of(&self, key: &str, value: &Value) -> &str {
        let loaded = self.provenance.as_ref().and_then(|it| it.values.get(key));
        self.origin(key).filter(|_| loaded == Some(value)).unwrap_or(PROGRAM)
    }

    /// Returns the value of every key, including the secrets.
    pub(super) fn values(&self) -> Result<Values, ConfigError> {
        let mut values = Values::new();
        self.add_values(&mut values).map_err(conversion_error)?;
        Ok(values)
    }

    /// Builds a configuration from the values of all keys. A later value replaces an earlier one.
    pub(super) fn from_values<'a>(
        values: impl Iterator<Item = (&'a &'static str, &'a Value)>,
    ) -> Result<Self, ConfigError> {
        let mut tree = Value::Null;
        for (key, value) in values {
            let (section, name) = key.split_once('.').unwrap_or_default();
            match OWN_KEYS.iter().find(|(own, _)| own == key) {
                Some((_, field)) => tree[*field] = value.clone(),
                None => tree[section][name] = value.clone(),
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
