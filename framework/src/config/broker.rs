//! Settings of the clients that the `duractor-brokers` crate provides.

use std::path::PathBuf;

use super::{admin::Secret, defaults::section_with_defaults};

section_with_defaults! {
    /// Settings of the Kafka client. An empty text or path means that the setting is not used.
    KafkaSection {
        /// The brokers to contact first, as `HOST:PORT`.
        pub servers: Vec<String>,
        /// Whether to use TLS, which `ca` and `cert` imply.
        pub tls: bool,
        /// The CA that signs the brokers' certificates, instead of the system's.
        pub ca: PathBuf,
        /// The client's certificate, for mutual TLS.
        pub cert: PathBuf,
        /// The private key of that certificate.
        pub key: PathBuf,
        /// The SASL mechanism, which is used if there is a user name.
        pub mechanism: String = "SCRAM-SHA-512".to_owned(),
        /// The SASL user name.
        pub username: String,
        /// The SASL password.
        #[serde(skip_serializing)]
        pub password: Secret,
        /// A file with further settings of librdkafka, one `NAME=VALUE` to a line.
        pub properties_file: PathBuf,
        /// Whether sources read topics that are or may be compacted, which removes unread records.
        pub allow_compacted: bool,
    }
}

section_with_defaults! {
    /// Settings of the NATS client. An empty text or path means that the setting is not used.
    NatsSection {
        /// The servers' URLs, separated by commas. They may contain credentials.
        #[serde(skip_serializing)]
        pub url: Secret,
        /// The CA that signs the servers' certificates, instead of the system's.
        pub ca: PathBuf,
        /// The client's certificate, for mutual TLS.
        pub cert: PathBuf,
        /// The private key of that certificate.
        pub key: PathBuf,
        /// The user name.
        pub username: String,
        /// That user's password, or a token if there is no user name.
        #[serde(skip_serializing)]
        pub password: Secret,
        /// A `.creds` file with a user's JWT and seed, or a file with only an NKey seed.
        pub credentials_file: PathBuf,
        /// The JetStream domain of the streams, if that is not the server's own.
        pub domain: String,
    }
}
