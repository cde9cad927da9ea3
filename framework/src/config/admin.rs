//! Settings of the admin API, which the `duractor-admin` crate serves.

use std::{fmt, path::PathBuf};

use serde::Deserialize;

use super::defaults::section_with_defaults;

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

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<secret>")
    }
}

section_with_defaults! {
    /// Settings of the admin API. An empty text or path means that the setting is not used.
    AdminSection {
        /// The address of the admin server, as `HOST:PORT`.
        pub listen: String,
        /// A bearer token with all rights.
        #[serde(skip_serializing)]
        pub token: Secret,
        /// A TOML file with users and their roles.
        pub users_file: PathBuf,
        /// The admin server's certificate.
        pub tls_cert: PathBuf,
        /// The admin server's private key.
        pub tls_key: PathBuf,
        /// The CA that signs the certificates of users.
        pub client_ca: PathBuf,
        /// Whether the port may be open beyond loopback without TLS, because a proxy or the network
        /// protects the tokens.
        pub allow_plaintext: bool = false,
        /// Whether `/metrics` is served without credentials.
        pub open_metrics: bool = false,
        /// The maximum size of a request body in bytes.
        pub max_body_bytes: usize = 64 << 10,
        /// The maximum number of items in one response.
        pub max_page: usize = 1000,
        /// The maximum requests per second for each user.
        pub requests_per_s: u32 = 200,
        /// The URL to which cluster events are posted. Such URLs often contain a secret.
        #[serde(skip_serializing)]
        pub webhook_url: Secret,
        /// The bearer token to send to the webhook.
        #[serde(skip_serializing)]
        pub webhook_token: Secret,
        /// The size in bytes beyond which the audit log's oldest files are removed. The default
        /// is high enough to keep every entry.
        pub audit_bytes: u64 = 1 << 40,
    }
}

impl AdminSection {
    pub(super) fn secrets(&self) -> [(&'static str, &Secret); 3] {
        [
            ("token", &self.token),
            ("webhook_url", &self.webhook_url),
            ("webhook_token", &self.webhook_token),
        ]
    }
}
