//! Settings of standby sites, which the `duractor-backup` crate runs.

use std::{fmt, path::PathBuf, str::FromStr};

use serde::{Deserialize, Serialize};

use super::{admin::Secret, declare::section};

section! {
    /// Settings of replication between clusters.
    #[non_exhaustive]
    #[serde(default)]
    SiteSection = "site" {
        /// This cluster's name among its sites; enables replication between them.
        name: String => Name,
        /// Address that standbys give to callers while this site is the primary.
        address: String => Text,
        /// Admin APIs of the sites, such as `east=https://east.example.org:9400`. A site may have
        /// several, and this site's own are ignored.
        peers: Vec<SitePeer> => SitePeers,
        /// Site of which a new, empty cluster becomes a standby. Afterwards, the role is stored,
        /// and that site may be removed from the peers.
        follow: String => Name,
        /// That site's backup.url, to read its changes from there.
        backup_url: String => Location,
        /// Time between two requests for changes.
        interval_ms: u64 = 250 => Number(20, 3_600_000),
        /// How long a standby waits before it applies changes.
        delay_ms: u64 = 0 => Number(0, 2_592_000_000),
        /// Rate limit for the changes that this site receives; 0 for no limit.
        bytes_per_s: u64 = 0 => Number(0, 1 << 40),
        /// Compress the changes that this site receives.
        compress: bool = true => Switch,
        /// How long a primary stays paused for a switchover. It then accepts writes again.
        max_pause_ms: u64 = 5000 => Number(500, 60_000),
        /// How long a starting primary waits for silent peers. It accepts no writes until then.
        startup_wait_ms: u64 = 3000 => Number(0, 86_400_000),
        /// Store an encrypted site's data without a key.
        allow_plaintext: bool = false => Switch,
        /// Bearer token for the other sites.
        #[serde(skip_serializing)]
        token: Secret => Token,
        /// PEM file with the CA of the other sites' admin servers. It replaces the system's.
        tls_ca: PathBuf => Path,
        /// PEM file with the client certificate for the other sites.
        tls_cert: PathBuf => Path,
        /// PEM file with that certificate's private key.
        tls_key: PathBuf => Path,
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
