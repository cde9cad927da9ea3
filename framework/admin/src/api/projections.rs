//! Projections and their dead-letter queues.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::EntityName;

/// The projections that the addressed node has registered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ProjectionList {
    /// Every version of every projection, ordered by name and version.
    pub projections: Vec<ProjectionInfo>,
}

/// One version of a projection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ProjectionInfo {
    /// The projection's name.
    pub name: String,
    /// The version.
    pub version: u32,
    /// Whether readers see this version.
    pub phase: ProjectionPhase,
    /// Whether an operator has paused it.
    pub paused: bool,
    /// Whether every node has its own copy of the read model.
    pub local: bool,
    /// The kinds of entity that it follows.
    pub kinds: Vec<String>,
    /// The number of events that the read model lacks, without parked ones.
    pub lag_events: u64,
    /// The age of the oldest of them.
    pub lag_ms: u64,
    /// The number of parked entities.
    pub parked: u64,
    /// The workers, ordered by shard and node.
    pub workers: Vec<ProjectionWorker>,
    /// The number of workers that did not answer or have not started. The figures omit them.
    pub missing_workers: u64,
    /// Whether events were deleted that the read model may not have received.
    #[serde(default)]
    pub incomplete: bool,
}

/// The role of one version of a projection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ProjectionPhase {
    /// It is catching up, and readers see another version.
    Building,
    /// Readers see it.
    Active,
    /// A later version has replaced it.
    Retired,
}

/// A projection's worker in one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ProjectionWorker {
    /// The shard.
    pub shard: u16,
    /// The node that runs the worker.
    pub node: u32,
    /// Every event up to this position is applied or parked.
    pub position: String,
    /// The number of events after that.
    pub lag_events: u64,
    /// The age of the first of them.
    pub lag_ms: u64,
    /// The number of parked entities.
    pub parked: u64,
    /// Why the worker is failing. It is withheld without the payloads permission.
    pub error: Option<String>,
}

/// A request to pause, resume, reset or forget a projection, or to retry all of its dead letters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ProjectionRequest {
    /// Why the change is made, for the audit log.
    pub reason: String,
    /// The version. Defaults to all that are not retired.
    pub version: Option<u32>,
}

/// A request to retry or discard the parked event of one entity.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DeadLetterRequest {
    /// Why the change is made, for the audit log.
    #[serde(default)]
    pub reason: String,
    /// The projection's name.
    pub projection: String,
    /// The version. Defaults to all that are not retired.
    pub version: Option<u32>,
    /// The sequence number of the event. Discarding needs it.
    pub seq: Option<u64>,
}

/// A page of a projection's dead letters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct DeadLetters {
    /// The parked entities, shard by shard.
    pub dead_letters: Vec<DeadLetterInfo>,
    /// Whether there are more.
    pub more: bool,
}

/// A parked entity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct DeadLetterInfo {
    /// The version of the projection that parked it.
    pub version: u32,
    /// The node whose copy lacks the events, if every node has its own.
    pub node: Option<u32>,
    /// The entity.
    pub entity: EntityName,
    /// The sequence number of the event that failed.
    pub seq: u64,
    /// That event's name.
    pub event: String,
    /// The number of waiting events. Counting stops after about 1,000.
    pub events: u64,
    /// Why the event failed. It is withheld without the payloads permission.
    pub error: String,
    /// When it was last parked.
    pub since_ms: u64,
    /// Whether a retry is in progress.
    pub retrying: bool,
}
