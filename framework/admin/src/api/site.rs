//! Standby sites and migration.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What a cluster does among its sites.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum SiteRole {
    /// It runs the application.
    #[default]
    Primary,
    /// It is the primary, and has stopped its entities for a switchover.
    Paused,
    /// It follows the primary.
    Standby,
    /// It may have writes that the primary lacks, and cannot follow it.
    Fenced,
}

/// The state of the cluster as a site.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct SiteStatus {
    /// The value of `site.name`, or null if it is not set.
    pub name: Option<String>,
    /// The role.
    pub role: SiteRole,
    /// The name of the primary, as far as this site knows.
    pub primary: Option<String>,
    /// The site that a standby reads from.
    pub source: Option<String>,
    /// The age of a standby's data, or null until its first copy is complete.
    pub lag_ms: Option<u64>,
    /// The number of events that the site has applied as a standby.
    pub events: u64,
    /// The verification that a migration has started.
    pub verification: Option<SiteVerification>,
    /// The other sites.
    pub peers: Vec<SitePeer>,
    /// What keeps failing.
    pub problems: Vec<String>,
}

/// The progress of comparing a standby's entities with its source's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct SiteVerification {
    /// The number of entities that the scan has compared.
    pub entities: u64,
    /// Whether the scan is complete.
    pub complete: bool,
    /// The first difference, which ends the verification.
    pub mismatch: Option<String>,
}

/// Another site.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct SitePeer {
    /// Its name.
    pub name: String,
    /// Its role, or null if it does not respond.
    pub role: Option<SiteRole>,
    /// The time since this site last had all its multi-site events, if there are such kinds.
    pub merge_lag_ms: Option<u64>,
}

/// The body of a switchover.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SwitchoverRequest {
    /// Why the change is made, for the audit log.
    pub reason: String,
    /// Whether to switch only if every entity has been verified.
    pub verified: bool,
}

/// The body of a forced promotion.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PromoteRequest {
    /// Why the change is made, for the audit log.
    pub reason: String,
    /// Whether to promote although the primary responds.
    pub force: bool,
    /// Whether to drop the changes that `site.delay_ms` holds back.
    pub discard_delayed: bool,
}

/// The body of a change of a standby's source.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct FollowRequest {
    /// Why the change is made, for the audit log.
    pub reason: String,
    /// The site to read from.
    pub source: String,
}

/// The result of a switchover or a promotion. Both times are null if the site already was the primary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Promoted {
    /// The number of the new lineage.
    pub lineage: u64,
    /// After a switchover, the longest that writes can have been paused.
    pub pause_ms: Option<u64>,
    /// After a promotion, the time from which the previous primary's writes may be lost.
    pub lost_after_ms: Option<u64>,
}
