//! The lineage of the cluster's data.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::site::SiteRole;

/// The history that the data belongs to. A restore or a forced cluster starts a new one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct LineageStatus {
    /// The lineage's number, which is 0 if the data was never restored or forced.
    pub number: u64,
    /// When the lineage began, or null for the original one.
    pub began_ms: Option<u64>,
    /// The time to which the data was restored, or null unless a restore began the lineage.
    pub restore_point_ms: Option<u64>,
    /// Whether deliveries, reminders and schedules wait for an operator to resume them.
    pub work_paused: bool,
    /// Whether the pending work of imported entities waits for an operator to resume it.
    #[serde(default)]
    pub imported_work_paused: bool,
    /// The cluster's role among its sites. Only the primary runs that work.
    #[serde(default)]
    pub site_role: SiteRole,
}
