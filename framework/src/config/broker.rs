//! Settings of the clients that the `duractor-brokers` crate provides.

use std::path::PathBuf;

use super::{admin::Secret, declare::section};

section! {
    /// Settings of the Kafka client. An empty text or path means that the setting is not used.
    #[non_exhaustive]
    #[serde(default)]
    KafkaSection = "kafka" {
        /// Kafka brokers to contact first. Each is a `HOST:PORT`.
        servers: Vec<String> => Addresses,
        /// Use TLS for Kafka; kafka.ca and kafka.cert imply this.
        tls: bool = false => Switch,
        /// CA of the Kafka brokers' certificates, instead of the system's.
        ca: PathBuf => Path,
        /// Client certificate for mutual TLS with Kafka.
        cert: PathBuf => Path,
        /// Private key of kafka.cert.
        key: PathBuf => Path,
        /// SASL mechanism: SCRAM-SHA-512, SCRAM-SHA-256 or PLAIN. It is used if there is a user
        /// name.
        mechanism: String = "SCRAM-SHA-512" => Name,
        /// SASL user name.
        username: String => Text,
        /// SASL password.
        #[serde(skip_serializing)]
        password: Secret => Password,
        /// File with further librdkafka settings, as NAME=VALUE lines.
        properties_file: PathBuf => Path,
        /// Let sources read topics that may be compacted. Compaction removes unread records.
        allow_compacted: bool = false => Switch,
    }
}

section! {
    /// Settings of the NATS client. An empty text or path means that the setting is not used.
    #[non_exhaustive]
    #[serde(default)]
    NatsSection = "nats" {
        /// URLs of NATS servers, separated by commas. They may contain credentials.
        #[serde(skip_serializing)]
        url: Secret => Password,
        /// CA of the NATS servers' certificates, instead of the system's.
        ca: PathBuf => Path,
        /// Client certificate for mutual TLS with NATS.
        cert: PathBuf => Path,
        /// Private key of nats.cert.
        key: PathBuf => Path,
        /// NATS user name.
        username: String => Text,
        /// Password of nats.username, or a token without it.
        #[serde(skip_serializing)]
        password: Secret => Password,
        /// NATS .creds file, or a file with an NKey seed.
        credentials_file: PathBuf => Path,
        /// JetStream domain of the streams, if not the server's own.
        domain: String => Text,
    }
}
