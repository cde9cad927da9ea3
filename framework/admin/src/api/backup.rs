//! Continuous backup.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The state of the cluster's backups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Backups {
    /// The value of `backup.url`, or `None` if backups are off.
    pub location: Option<String>,
    /// Whether this cluster is the location's writer.
    pub active: bool,
    /// The time of this report, by the leader's clock.
    pub now_ms: u64,
    /// The complete full backups, oldest first.
    pub fulls: Vec<FullBackup>,
    /// The periods to which the data can be restored, oldest first.
    pub ranges: Vec<RestoreRange>,
    /// The full backup that is being taken.
    pub running: Option<BackupProgress>,
    /// What keeps failing.
    pub problems: Vec<String>,
    /// How many more redundant locations can be lost without losing a backup. Absent for a single
    /// location, and until they have been checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spare_locations: Option<usize>,
    /// When the archiver last finished reading all backups back. Absent if it has not done so since
    /// the nodes started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_back_ms: Option<u64>,
}

/// A complete full backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct FullBackup {
    /// The name by which it is restored.
    pub name: String,
    /// The moment that it restores.
    pub time_ms: u64,
    /// Its stored size.
    pub bytes: u64,
    /// The number of its events.
    pub events: u64,
}

/// A period to which the data can be restored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct RestoreRange {
    /// The earliest time.
    pub from_ms: u64,
    /// The latest time.
    pub to_ms: u64,
    /// The number of the lineage that was running.
    pub lineage: u64,
}

/// The progress of a full backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct BackupProgress {
    /// The shards that have been copied.
    pub shards_done: u16,
    /// The number of shards.
    pub shards: u16,
    /// The events that have been copied.
    pub events: u64,
    /// Their stored size.
    pub bytes: u64,
}

/// A request for a full backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct BackupRequest {
    /// Why the backup is taken.
    pub reason: String,
    /// A backup of this time or a later one suffices. Defaults to now. To repeat a request, pass
    /// `now_ms` from the first response.
    pub since_ms: Option<u64>,
}

impl From<duractor_backup::Catalog> for Backups {
    fn from(catalog: duractor_backup::Catalog) -> Self {
        let fulls = catalog.fulls.into_iter().map(|full| FullBackup {
            name: full.name,
            time_ms: full.time.0,
            bytes: full.bytes,
            events: full.events,
        });
        let ranges = catalog.ranges.into_iter().map(|range| RestoreRange {
            from_ms: range.from.0,
            to_ms: range.to.0,
            lineage: range.lineage,
        });
        Self { fulls: fulls.collect(), ranges: ranges.collect(), ..Self::default() }
    }
}
