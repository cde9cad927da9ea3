//! Settings of the admin API, which the `duractor-admin` crate serves.

use std::{fmt, path::PathBuf};

use serde::Deserialize;
use serde_json::Value;

use super::declare::{Field, section};

/// Text that is never printed or serialized.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    /// Returns the text.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Returns whether the secret is not set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl<T: Into<String>> From<T> for Secret {
    fn from(text: T) -> Self {
        Self(text.into())
    }
}

impl Field for Secret {
    fn value(&self) -> serde_json::Result<Value> {
        self.0.value()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<secret>")
    }
}

section! {
    /// Settings of the admin API. An empty text or path means that the setting is not used.
    #[non_exhaustive]
    #[serde(default)]
    AdminSection = "admin" {
        /// Address of the admin API, the dashboard and the metrics. This is a `HOST:PORT`.
        listen: String => Address,
        /// A bearer token with all rights.
        #[serde(skip_serializing)]
        token: Secret => Token,
        /// TOML file with the users of the admin API and their roles.
        users_file: PathBuf => Path,
        /// PEM file with the admin server's certificate; enables TLS.
        tls_cert: PathBuf => Path,
        /// PEM file with the admin server's private key.
        tls_key: PathBuf => Path,
        /// PEM file with the CA of the admin users' certificates.
        client_ca: PathBuf => Path,
        /// Listen beyond loopback without TLS, as behind a proxy.
        allow_plaintext: bool = false => Switch,
        /// Serve /metrics without credentials.
        open_metrics: bool = false => Switch,
        /// Maximum size of a request body in bytes.
        max_body_bytes: usize = 64 << 10 => Number(1 << 10, 16 << 20),
        /// Maximum number of items in one response.
        max_page: usize = 1000 => Number(1, 10_000),
        /// Maximum requests per second for each user of the admin API.
        requests_per_s: u32 = 200 => Number(1, 1_000_000),
        /// URL to which cluster events are posted. Such URLs often contain a secret.
        #[serde(skip_serializing)]
        webhook_url: Secret => Url,
        /// Bearer token to send to the webhook.
        #[serde(skip_serializing)]
        webhook_token: Secret => Token,
        /// Size limit of the audit log. Beyond this, its oldest files are removed. The default is
        /// high enough to keep every entry.
        audit_bytes: u64 = 1 << 40 => Number(16 << 10, 1 << 40),
    }
}
