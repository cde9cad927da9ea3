//! The entries of a run's timeline.

use duractor_journal::{EntityId, Seq, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Something that has happened in a run. A step is one entry, from its beginning to its result.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// The sequence number of the entry's first event.
    pub seq: Seq,
    /// The time of that event.
    pub at: Timestamp,
    /// What has happened.
    pub kind: EntryKind,
    /// The number of the step that the entry is, or is about. A continuation begins again at 1.
    pub step: Option<u32>,
    /// The name of the signal, activity, command or patch.
    pub name: Option<String>,
    /// The receiver of the command, the child or the parent.
    pub entity: Option<EntityId>,
    /// When the sleep is due to end.
    pub due: Option<Timestamp>,
    /// What became of the step, if it can have a result.
    pub outcome: Option<StepOutcome>,
    /// When the step got its result.
    pub ended: Option<Timestamp>,
    /// The number of the call's attempts that have ended, without those that were interrupted.
    pub attempts: u32,
    /// The times and errors of the newest 5 attempts that were retried.
    pub failures: Vec<(Timestamp, String)>,
    /// The input of the run or the step, or the signal.
    pub input: Option<Value>,
    /// The output of the run or the step, or the progress value.
    pub result: Option<Value>,
    /// The step's error, the operator's reason, or why a value cannot be shown.
    pub message: Option<String>,
}

/// The type of an [`Entry`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum EntryKind {
    /// A parent has made the run its child.
    Parent,
    /// The function has started.
    Started,
    /// A signal has arrived.
    Signal,
    /// A call to an activity.
    Call,
    /// A command to an entity.
    Command,
    /// A sleep or a timeout.
    Sleep,
    /// A child workflow.
    Child,
    /// The function has taken the new branch of a patch.
    Patch,
    /// The function or a cancellation has cancelled a call.
    CallCancelled,
    /// The run has passed its cancellation on to a child.
    ChildCancelled,
    /// The run was cancelled.
    Cancelled,
    /// The function has set its progress value.
    Progress,
    /// The function has continued as new.
    Continued,
    /// The function could not handle the preceding events, so the run was quarantined.
    Stalled,
    /// An operator has restarted the run.
    Restarted,
    /// The function has returned.
    Finished,
    /// An operator has ended the run.
    Terminated,
    /// The run was deleted.
    Deleted,
    /// An update has arrived.
    Update,
    /// The run was held back for a second, because it keeps waiting after its cancellation.
    Slowed,
}

/// What became of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum StepOutcome {
    /// The step has no result yet.
    Pending,
    /// The step has a value, which may itself be an error of the application.
    Completed,
    /// The step has ended with a [`StepError`](super::StepError).
    Failed,
    /// The function has stopped waiting for the step, such as a timeout that was not needed.
    Dropped,
    /// A restart has removed the step from the history.
    Discarded,
    /// The step has no result in the events that were read, and the run has more.
    Unknown,
}

impl Entry {
    pub(super) fn new(seq: Seq, at: Timestamp, kind: EntryKind) -> Self {
        Self {
            seq,
            at,
            kind,
            step: None,
            name: None,
            entity: None,
            due: None,
            outcome: None,
            ended: None,
            attempts: 0,
            failures: Vec::new(),
            input: None,
            result: None,
            message: None,
        }
    }
}
