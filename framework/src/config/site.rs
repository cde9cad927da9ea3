//! Settings of standby sites, which the `duractor-backup` crate runs.

use std::{fmt, path::PathBuf, str::FromStr};

use serde::{Deserialize, Serialize};

use super::{admin::Secret, defaults::section_with_defaults};

section_with_defaults! {
    /// Settings of replication between clusters.
    SiteSection {
        /// The name of this cluster among the sites. Replication is off if this is empty.
        pub name: String,
        /// The address that standbys give to callers while this site is the primary.
        pub address: String,
        /// The admin APIs of the sites. A site may have several, and this site's own are ignored.
        pub peers: Vec<SitePeer>,
        /// The site of which a new, empty cluster becomes a standby. Afterwards, the role is
        /// stored, and that site may be removed from the peers.
        pub follow: String,
        /// The backup location of that site, to read its changes from instead of its admin API.
        pub backup_url: String,
        /// The time between two requests for changes.
        pub interval_ms: u64 = 250,
        /// How long a standby waits before it applies what it has received.
        pub delay_ms: u64 = 0,
        /// The rate limit for the changes that this site receives. 0 means unlimited.
        pub bytes_per_s: u64 = 0,
        /// Whether the changes that this site receives are compressed.
        pub compress: bool = true,
        /// How long a primary waits for a switchover to complete before it accepts writes again.
        pub max_pause_ms: u64 = 5_000,
        /// The bearer token for the peers.
        #[serde(skip_serializing)]
        pub token: Secret,
        /// The CA of the peers' certificates, instead of the system's.
        pub tls_ca: PathBuf,
        /// The client certificate for the peers.
        pub tls_cert: PathBuf,
        /// That certificate's private key.
        pub tls_key: PathBuf,
        /// How long a primary that has just started waits for peers that do not respond, before it
        /// accepts writes.
        pub startup_wait_ms: u64 = 3_000,
        /// Whether this site may store an encrypted site's data although it has no key.
        pub allow_plaintext: bool,
    }
}

impl SiteSection {
    /// Returns the URLs of a site.
    pub fn urls<'a>(&'a self, site: &'a str) -> impl Iterator<Item = &'a str> {
        self.peers.iter().filter(move |peer| peer.site == site).map(|peer| peer.url.as_str())
    }

    /// Returns a key that contradicts the others, with its value and the reason.
    pub(super) fn conflict(&self) -> Option<(&'static str, &str, &'static str)> {
        let Self { name, follow, backup_url, .. } = self;
        let is_set = |path: &PathBuf| !path.as_os_str().is_empty();
        Some(if name.is_empty() && !(follow.is_empty() && self.peers.is_empty()) {
            ("site.name", name, "must be set together with site.follow or site.peers")
        } else if is_set(&self.tls_cert) != is_set(&self.tls_key) {
            let missing = if is_set(&self.tls_cert) { "site.tls_key" } else { "site.tls_cert" };
            (missing, "", "site.tls_cert and site.tls_key must be set together")
        } else if follow.is_empty() {
            let reason = "must be set together with site.backup_url";
            return (!backup_url.is_empty()).then_some(("site.follow", follow, reason));
        } else if follow == name {
            ("site.follow", follow, "must differ from site.name")
        } else {
            return None;
        })
    }
}

/// The admin API of a site, written as `east=https://east.example.org:9400`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
#[non_exhaustive]
pub struct SitePeer {
    /// The site's name.
    pub site: String,
    /// The URL, without a trailing slash.
    pub url: String,
}

impl FromStr for SitePeer {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (site, url) = text
            .split_once('=')
            .ok_or("it needs a name and a URL, as in east=https://east.example.org:9400")?;
        Ok(Self { site: site.trim().into(), url: url.trim().trim_end_matches('/').into() })
    }
}

impl fmt::Display for SitePeer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.site, self.url)
    }
}

impl TryFrom<String> for SitePeer {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<SitePeer> for String {
    fn from(peer: SitePeer) -> Self {
        peer.to_string()
    }
}
