//! The runs of workflows, and their timelines.
//!
//! | Route under `/api/v1` | Parameters or body | Response |
//! |---|---|---|
//! | `GET /workflows` | `kind`, `status`, `after`, `limit` | [`WorkflowPage`] |
//! | `GET /entities/{kind}/{key}/workflow` | `from`, `before` or `newest=true`; `limit` | [`WorkflowTimeline`] |
//! | `POST /entities/{kind}/{key}/workflow/restart` | [`Reason`](super::Reason) | [`Done`](super::Done) |
//! | `POST /entities/{kind}/{key}/workflow/terminate` | [`Reason`](super::Reason) | [`Done`](super::Done) |
//!
//! All take the parameter `tenant`. Without it, the list has every tenant that the user may see.

use duractor::workflow::{EntryKind, RunStatus, StepOutcome};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::{EntityName, ShardProblem};

/// A run of a workflow.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct WorkflowRun {
    /// The run's entity.
    pub entity: EntityName,
    /// `not-started`, `running`, `finished`, `terminated` or `quarantined`.
    #[schema(value_type = String)]
    pub status: RunStatus,
    /// The time of the run's newest event, or of its quarantine.
    pub updated_ms: u64,
    /// Why the run is quarantined, shortened if the user lacks the `payloads` permission.
    pub quarantine: Option<String>,
}

/// One step of a scan for runs. It can be empty and still have a `next`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct WorkflowPage {
    /// The runs, in an arbitrary but stable order.
    pub runs: Vec<WorkflowRun>,
    /// All kinds that are workflows.
    pub kinds: Vec<String>,
    /// The `after` of the next page, or null if the scan is complete.
    pub next: Option<String>,
    /// The shards and entities that this step had to skip.
    pub unreachable: Vec<ShardProblem>,
}

/// The timeline of one page of a run's events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct WorkflowTimeline {
    /// The run, or null if it is deleted.
    pub run: Option<WorkflowRun>,
    /// Whether the user has the `payloads` permission. If not, inputs, results, errors and reasons
    /// are withheld.
    pub payloads: bool,
    /// The entries that begin in these events, oldest first. There may be none.
    pub entries: Vec<WorkflowEntry>,
    /// The events up to this sequence number are deleted, and so are their entries.
    pub deleted_to: u64,
    /// The `from` of the next page, or null if this is the last.
    pub next: Option<u64>,
    /// The `before` of the previous page, or null if this is the first.
    pub previous: Option<u64>,
}

/// Something that has happened in a run. A step is one entry, from its beginning to its result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct WorkflowEntry {
    /// The sequence number of the entry's first event.
    pub seq: u64,
    /// The time of that event.
    pub at_ms: u64,
    /// `parent`, `started`, `signal`, `call`, `command`, `sleep`, `child`, `patch`,
    /// `call-cancelled`, `child-cancelled`, `cancelled`, `progress`, `continued`, `stalled`,
    /// `restarted`, `finished`, `terminated` or `deleted`.
    #[schema(value_type = String)]
    pub event: EntryKind,
    /// The number of the step that the entry is, or is about.
    pub step: Option<u32>,
    /// The name of the signal, activity, command or patch.
    pub name: Option<String>,
    /// The receiver of the command, the child or the parent.
    pub entity: Option<EntityName>,
    /// When the sleep is due to end.
    pub due_ms: Option<u64>,
    /// What became of the step: `pending`, `completed`, `failed`, `dropped` by the function,
    /// `discarded` by a restart, or `unknown` because its result is too far ahead.
    #[schema(value_type = Option<String>)]
    pub outcome: Option<StepOutcome>,
    /// The time from the step's beginning to its result.
    pub duration_ms: Option<u64>,
    /// The number of the call's attempts that have ended, without those that were interrupted.
    pub attempts: u32,
    /// The newest 5 attempts that were retried.
    pub failures: Vec<FailedAttempt>,
    /// The input of the run or the step, or the signal.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    pub input: Option<Value>,
    /// The output of the run or the step, or the progress value.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    pub result: Option<Value>,
    /// The step's error, the operator's reason, or why a value cannot be shown.
    pub message: Option<String>,
}

/// An attempt of a call that was retried.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct FailedAttempt {
    /// When the attempt failed.
    pub at_ms: u64,
    /// The error.
    pub error: String,
}

/// Keeps a value of `null` apart from a missing one.
fn present<'de, D: Deserializer<'de>>(value: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(value).map(Some)
}
