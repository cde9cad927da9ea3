//! What a site reports. Nodes exchange these types in the postcard format, so a new field needs a
//! new request.

use std::time::Duration;

use duractor::{Timestamp, site::SiteRole};
use serde::{Deserialize, Serialize};

/// The state of a site.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SiteStatus {
    /// The value of `site.name`.
    pub name: String,
    /// The role.
    pub role: SiteRole,
    /// The name of the primary, as far as this site knows.
    pub primary: String,
    /// The site that a standby reads from.
    pub source: Option<String>,
    /// The age of a standby's data, or `None` until its first copy is complete.
    pub lag: Option<Duration>,
    /// The number of events that this site has applied as a standby.
    pub events: u64,
    /// The progress of a [verification](super::Site::verify).
    pub verification: Option<Verification>,
    /// The other sites.
    pub peers: Vec<PeerStatus>,
    /// What keeps failing.
    pub problems: Vec<String>,
}

/// The progress of comparing a standby's entities with its source's.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Verification {
    /// The number of entities that the scan has compared.
    pub entities: u64,
    /// Whether the scan is complete. New changes are still compared after that.
    pub is_complete: bool,
    /// The first difference, which ends the verification.
    pub mismatch: Option<String>,
}

/// Another site, as seen from this one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PeerStatus {
    /// Its name.
    pub name: String,
    /// Its role, or `None` if it did not respond to the last request.
    pub role: Option<SiteRole>,
    /// The time since this site last had all its multi-site events, if there are such kinds.
    pub merge_lag: Option<Duration>,
}

/// The options of a [forced promotion](super::Site::promote).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Promotion {
    /// Whether to promote although the primary responds.
    pub force: bool,
    /// Whether to drop the changes that `site.delay_ms` holds back, instead of applying them.
    pub discard_delayed: bool,
}

/// The result of a switchover or a promotion. Only `lineage` is set if the site was the primary
/// before the call.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Promoted {
    /// The number of the new lineage.
    pub lineage: u64,
    /// After a switchover, the longest that writes can have been paused.
    pub pause: Option<Duration>,
    /// After a promotion, the time from which the previous primary's writes may be lost.
    pub lost_after: Option<Timestamp>,
}
