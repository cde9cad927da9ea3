//! Measurements of each node's environment, which `duractor doctor` judges.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Measurements of one node's environment. A value that the node cannot measure is null.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct NodeDiagnostics {
    /// The node number.
    pub node: u32,
    /// The time of the measurements, by this node's clock.
    pub at_ms: u64,
    /// This node's clock, compared with that of the node that received the request.
    pub clock: Option<ClockOffset>,
    /// The other members, as this node sees them.
    pub peers: Vec<PeerLink>,
    /// The certificates that the node uses.
    pub certificates: Vec<CertificateValidity>,
    /// The file system that holds the log.
    pub disk: Option<DiskSpace>,
    /// The median duration of a few 4 KiB writes with an fsync each, in microseconds. The
    /// measurement is at most 30 seconds old.
    pub fsync_us: Option<u64>,
    /// The process's limit on open files.
    pub file_limit: Option<u64>,
    /// The number of files and sockets that the process has open.
    pub open_files: Option<u64>,
    /// The `timing.*` settings, by key.
    pub timings: BTreeMap<String, u64>,
    /// The measurements that failed, with their causes.
    pub errors: Vec<String>,
    /// The value of `site.delay_ms`.
    #[serde(default)]
    pub site_delay_ms: u64,
    /// The application's warnings about its own setup. They do not affect the cluster's health.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// The warnings and errors that Duractor has logged, or null unless the application has
    /// installed `log_recorder`.
    #[serde(default)]
    pub logged: Option<Vec<LoggedProblem>>,
    /// For each activity with a call that is being retried, the age of the oldest in milliseconds.
    #[serde(default)]
    pub failing_activities: BTreeMap<String, u64>,
    /// The number of deliveries that the node has abandoned since it started.
    #[serde(default)]
    pub abandoned_deliveries: u64,
    /// The milliseconds since the node first became ready after its start, or null until then.
    #[serde(default)]
    pub ready_for_ms: Option<u64>,
}

/// A warning or an error in a node's log, without its fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct LoggedProblem {
    /// Whether it is an error.
    pub error: bool,
    /// The message.
    pub message: String,
    /// How often it has been logged.
    pub count: u64,
    /// The time since it was last logged.
    pub age_ms: u64,
}

/// The difference between two nodes' clocks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ClockOffset {
    /// How far the clock is ahead. The error is at most half of `round_trip_ms`.
    pub ahead_ms: i64,
    /// The time that it took to read the clock.
    pub round_trip_ms: u64,
}

/// One node's link to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct PeerLink {
    /// The other node's number.
    pub node: u32,
    /// The other node's address.
    pub address: String,
    /// Whether the other node is reachable.
    pub up: bool,
}

/// The period in which a certificate is valid.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct CertificateValidity {
    /// The setting that names the certificate's file, such as `tls.cert`.
    pub setting: String,
    /// The start of the period.
    pub not_before_ms: u64,
    /// The end of the period.
    pub not_after_ms: u64,
}

/// The space on a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct DiskSpace {
    /// The space that is available to the node.
    pub free_bytes: u64,
    /// The file system's size.
    pub total_bytes: u64,
    /// The size of one log segment, which the log allocates at once.
    pub segment_bytes: u64,
}
