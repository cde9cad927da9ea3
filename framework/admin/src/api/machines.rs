//! The load on each node's machine, and its disk space.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The state of one node's machine.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Machine {
    /// The node number.
    pub node: u32,
    /// The values that the node can measure. Most need Linux.
    pub readings: Vec<Reading>,
    /// The free space of the log's file system.
    pub free_bytes: Option<u64>,
    /// How fast that space has shrunk in the last hour. It is null for the node's first 10 minutes.
    pub shrinking_bytes_per_h: Option<i64>,
    /// When the disk will be full at that rate, counted from now.
    pub full_in_ms: Option<u64>,
    /// The entries of the data directory, largest first.
    pub space: Vec<SpaceUse>,
    /// The space of the file system that is used outside the data directory, or reserved.
    pub other_bytes: Option<u64>,
}

/// The size of a file or directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct SpaceUse {
    /// Its name in the data directory.
    pub name: String,
    /// Its size.
    pub bytes: u64,
}

/// One measure of a machine.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Reading {
    /// What was measured.
    pub measure: Measure,
    /// The current value. A rate or a mean covers the last 5 to 15 seconds.
    pub value: f64,
    /// The median of the other nodes, if the value is high and well above it.
    pub above_peers: Option<f64>,
    /// The median of the node's last hour, if the value is high and well above it.
    pub above_usual: Option<f64>,
}

/// Something that is measured on each machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Measure {
    /// The share of the machine's CPU time that is used, or of the process's quota if that is more.
    CpuPercent,
    /// The share of the machine's memory that is used, or of the container's limit if that is more.
    MemoryPercent,
    /// The process's resident memory.
    ProcessBytes,
    /// The share of the log's file system that is used.
    DiskPercent,
    /// The mean duration of the log's fsyncs.
    FsyncUs,
    /// The number of files and sockets that the process has open.
    OpenFiles,
    /// The traffic that the machine receives, without loopback.
    ReceivedBytesPerS,
    /// The traffic that the machine sends, without loopback.
    SentBytesPerS,
}
