//! Sources, which read commands from a broker, and their dead letters.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The sources that the addressed node has registered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct SourceList {
    /// The sources, in the order of their registration.
    pub sources: Vec<SourceInfo>,
}

/// A source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct SourceInfo {
    /// The source's name.
    pub name: String,
    /// Its topic or stream.
    pub topic: String,
    /// Whether an operator has paused it.
    pub paused: bool,
    /// Why the topic cannot be reached.
    pub error: Option<String>,
    /// The lag of all partitions.
    pub lag: u64,
    /// The number of dead letters in all partitions.
    pub dead_letters: u64,
    /// The partitions that the source has found.
    pub partitions: Vec<SourcePartition>,
}

/// A partition of a source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct SourcePartition {
    /// The partition's number.
    pub partition: u32,
    /// Every record before this offset has taken effect, was skipped or is a dead letter.
    pub position: u64,
    /// The number of offsets from there to the partition's end.
    pub lag: u64,
    /// The number of dead letters.
    pub dead_letters: u64,
    /// Why the reader makes no progress. An entity's error is withheld without the payloads
    /// permission.
    pub error: Option<String>,
    /// Whether the reader waits for an operator to move it.
    pub stopped: bool,
}

/// A request to move a source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SeekRequest {
    /// Why the change is made, for the audit log.
    #[serde(default)]
    pub reason: String,
    /// The partition. Defaults to all.
    pub partition: Option<u32>,
    /// The new position.
    pub to: SeekTarget,
    /// Whether the position may move back, which executes records again.
    #[serde(default)]
    pub replay: bool,
}

/// A new position in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SeekTarget {
    /// The oldest record that the broker has.
    Earliest,
    /// The end of the partition.
    Latest,
    /// This offset.
    Offset(u64),
}

/// A request to retry or discard a source's dead letters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DeadRecordRequest {
    /// Why the change is made, for the audit log.
    pub reason: String,
    /// The dead letter. Defaults to all.
    pub record: Option<RecordPlace>,
}

/// The place of a record in its topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RecordPlace {
    /// The partition.
    pub partition: u32,
    /// The offset.
    pub offset: u64,
}

/// A page of a source's dead letters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct DeadRecords {
    /// The dead letters, by partition and offset.
    pub dead_letters: Vec<DeadRecordInfo>,
    /// Whether there are more.
    pub more: bool,
}

/// A record that has not taken effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct DeadRecordInfo {
    /// Where the broker has the record.
    pub record: RecordPlace,
    /// Why it was rejected. It is withheld without the payloads permission.
    pub error: String,
    /// When it was first rejected.
    pub since_ms: u64,
    /// Whether a retry is pending.
    pub retrying: bool,
}
