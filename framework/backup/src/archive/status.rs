//! What the archiver reports.

use std::{collections::BTreeMap, time::Duration};

use duractor_journal::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{catalog::Catalog, error::BackupError};

/// How long an activity must keep failing before it is reported. Elections take less time.
const REPORT_AFTER: Duration = Duration::from_secs(3);
/// The time between two log messages about one activity.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The state of a cluster's backups, as its leader knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct BackupStatus {
    /// The location's URL.
    pub location: String,
    /// The leader's clock.
    pub now: Timestamp,
    /// Whether this cluster is the location's writer.
    pub active: bool,
    /// What the location can restore.
    pub catalog: Catalog,
    /// The full backup that is being taken.
    pub running: Option<FullProgress>,
    /// What keeps failing, and the damage that reading the location back has found. The archiver
    /// retries or repairs all of it.
    pub problems: Vec<String>,
    /// How many more [redundant](crate::Location::redundant()) locations can be lost without losing
    /// a backup. `None` for a single location, and until the archiver has checked them.
    pub spare_locations: Option<usize>,
    /// When the archiver last finished reading all backups back. `None` if it has not done so since
    /// the nodes started.
    pub read_back: Option<Timestamp>,
    /// Whether new events reach the location in spite of the problems, or soon will.
    pub(crate) is_archiving: bool,
}

/// The progress of a full backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FullProgress {
    /// The shards that have been copied.
    pub shards_done: u16,
    /// The number of shards.
    pub shards: u16,
    /// The events that have been copied.
    pub events: u64,
    /// Their stored size.
    pub bytes: u64,
}

/// A part of the archiver that can fail independently.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Activity {
    Claim,
    Cut,
    Archive,
    Full,
    Heartbeat,
    Sweep,
    Watch,
    Read,
    Damage,
    Redundancy,
    Probe,
}

impl Activity {
    fn describe(self) -> &'static str {
        match self {
            Self::Claim => "cannot start archiving",
            Self::Cut => "cannot take a restore point",
            Self::Archive => "cannot archive new events",
            Self::Full => "cannot take a full backup",
            Self::Heartbeat => "cannot update the location's head",
            Self::Sweep => "cannot remove expired objects",
            Self::Watch => "cannot check the newest objects",
            Self::Read => "cannot read the backups back",
            Self::Damage => "some backups cannot be restored",
            Self::Redundancy => "redundancy is reduced",
            Self::Probe => "the store is not safe",
        }
    }

    /// Returns whether a failure is a finding about the stored objects, which stops no archiving.
    fn is_finding(self) -> bool {
        matches!(self, Self::Damage | Self::Redundancy | Self::Probe)
    }
}

struct Failure {
    since: Instant,
    logged: Option<Instant>,
    message: String,
    /// Whether the cause is only the wait for the location's previous writer.
    is_wait: bool,
}

/// The activities whose last attempt failed.
#[derive(Default)]
pub(super) struct Problems(BTreeMap<Activity, Failure>);

impl Problems {
    pub(super) fn failed(&mut self, activity: Activity, error: &BackupError) {
        let (since, is_wait) = (Instant::now(), matches!(error, BackupError::Waiting));
        let first = Failure { since, logged: None, message: String::new(), is_wait };
        let failure = self.0.entry(activity).or_insert(first);
        failure.is_wait = is_wait;
        failure.message = format!("{}: {error}", activity.describe());
        let is_lasting = failure.since.elapsed() >= REPORT_AFTER
            || activity.is_finding()
            || matches!(error, BackupError::InUse { .. });
        if is_lasting && failure.logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            match error {
                BackupError::Waiting => tracing::info!("backups have not started: {error}"),
                _ if activity == Activity::Probe => {
                    tracing::warn!(problem = failure.message, "the backup store is not safe");
                }
                _ if activity == Activity::Redundancy => {
                    tracing::warn!(problem = failure.message, "a backup location is not intact");
                }
                _ => tracing::error!(problem = failure.message, "backups are failing; will retry"),
            }
            failure.logged = Some(Instant::now());
        } else {
            tracing::debug!(problem = failure.message, "a backup step failed; will retry");
        }
    }

    pub(super) fn succeeded(&mut self, activity: Activity) {
        if let Some(Failure { logged: Some(_), message, .. }) = self.0.remove(&activity) {
            tracing::info!(problem = message, "a backup problem has ended");
        }
    }

    /// Forgets the failures of an earlier attempt to write. Only reading back shows that damage has
    /// ended.
    pub(super) fn restart(&mut self) {
        self.0.retain(|activity, _| activity.is_finding());
    }

    /// Returns whether new events reach the location, or soon will.
    pub(super) fn is_archiving(&self) -> bool {
        let is_harmless = |it: &Failure| it.logged.is_none() || it.is_wait;
        self.0.iter().all(|(activity, it)| is_harmless(it) || activity.is_finding())
    }

    pub(super) fn reported(&self) -> Vec<String> {
        let reported = self.0.values().filter(|failure| failure.logged.is_some());
        reported.map(|failure| failure.message.clone()).collect()
    }
}
