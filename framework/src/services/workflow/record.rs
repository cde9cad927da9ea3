//! The events of a workflow. They are stored, so add variants only at the end.

use std::fmt;

use bytes::Bytes;
use duractor_journal::{EntityId, Timestamp};
use serde::{Deserialize, Serialize};

use super::policy::{Owned, Sweep, WorkId};
use crate::{
    Event,
    entity::{activity_result::ActivityFailure, system_state::activities::CallKey},
};

/// The most bytes in an input, a reply or a progress value. It fits in one event.
pub(super) const MAX_VALUE_BYTES: usize = 1_000_000;

/// The reason why a step has no value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum StepError {
    /// The workflow was [cancelled](super::Cancel) while it slept or waited for a signal.
    #[error("the workflow was cancelled")]
    Cancelled,
    /// The signal or result did not arrive in time.
    #[error("the signal did not arrive in time")]
    TimedOut,
    /// The call to an activity ended without a reply.
    #[error(transparent)]
    Activity(ActivityFailure),
    /// The entity did not accept the command, for this reason.
    #[error("the command was not delivered: {0}")]
    Undelivered(String),
    /// The entity or activity executed the command, but its reply was too large to store.
    #[error("the command was executed, but its reply was too large to store")]
    ReplyLost,
    /// The step was not executed, because the run already has 5,000 steps. The run may take 15,000
    /// more, so that it can compensate or [continue as new](super::Flow::continue_as_new).
    #[error("the run has too many steps; use `continue_as_new`")]
    LimitReached,
    /// The child workflow was not started, because another run has its key.
    #[error("another run has the key of the child workflow")]
    AlreadyStarted,
    /// The child workflow was terminated, deleted or erased while it ran, for this reason.
    #[error("the child workflow was terminated: {0}")]
    ChildTerminated(String),
}

/// An encoded reply, or the reason why there is none.
pub(super) type StepResult = Result<Bytes, StepError>;

/// What a step does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Action {
    Call,
    Ask,
    Sleep,
    CancelCall,
    Patch,
    Child,
}

impl Action {
    /// Returns whether such a step ends with a result.
    pub(super) fn has_result(self) -> bool {
        !matches!(self, Self::CancelCall | Self::Patch)
    }
}

/// The description of a step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signature {
    pub(super) action: Action,
    pub(super) name: String,
    /// The version of the step's command.
    pub(super) version: u16,
    /// The summary of the step's input from which its idempotency key is derived. In a run without
    /// a seed, it ignores the order of the input's bytes.
    pub(super) digest: u64,
}

impl fmt::Display for Signature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        match self.action {
            Action::Call => write!(f, "a call to {name}"),
            Action::Ask => write!(f, "the command {name}"),
            Action::Sleep => f.write_str("a sleep"),
            Action::CancelCall => write!(f, "the cancellation of a call to {name}"),
            Action::Patch => write!(f, "the patch {name}"),
            Action::Child => write!(f, "the child workflow {name}"),
        }
    }
}

/// The `number` of a step that was not executed, because the run had too many.
pub(super) const REFUSED: u64 = 0;

/// An event of a workflow.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Event)]
pub enum Record {
    #[event(name = "started")]
    Started { at: Timestamp, version: u16, input: Bytes },
    #[event(name = "signalled")]
    Signalled { at: Timestamp, name: String, version: u16, payload: Bytes },
    #[event(name = "cancelled")]
    Cancelled { at: Timestamp },
    /// A step of a run that is not revised. `number` is that of the call or the delivery, the time
    /// at which the sleep ends, or how many events preceded the patch (0 if that is unknown).
    #[event(name = "step-began")]
    Began { step: u32, what: Signature, number: u64 },
    #[event(name = "step-ended")]
    Ended { at: Timestamp, step: u32, result: Result<Bytes, StepError> },
    #[event(name = "finished")]
    Finished { reply: Bytes },
    #[event(name = "terminated")]
    Terminated { reason: String },
    #[event(name = "restart-requested")]
    RestartRequested { reason: String },
    /// These steps did not match the code, and no longer belong to the history.
    #[event(name = "restarted")]
    Restarted { discarded: Vec<u32> },
    /// The rules of cluster level 8 apply from here on. Idempotency keys derive from the seed, which
    /// a run that started earlier lacks.
    #[event(name = "revised")]
    Revised { seed: Option<CallKey> },
    /// Like `Began`, with a digest of the input's value, and one of the place in the code.
    #[event(name = "step-taken")]
    Taken { step: u32, what: Signature, number: u64, input: u64, site: u32 },
    /// The function failed before it had handled this many preceding records.
    #[event(name = "stalled")]
    Stalled { records: u32 },
    /// The history begins again with this input. It keeps the signals that follow the `consumed`
    /// ones of their name.
    #[event(name = "continued")]
    Continued {
        at: Timestamp,
        version: u16,
        input: Bytes,
        seed: CallKey,
        consumed: Vec<(String, u32)>,
    },
    /// The run is the child of the `parent`'s delivery with this number.
    #[event(name = "adopted")]
    Adopted { parent: EntityId, number: u64, seed: CallKey },
    /// The run has passed a cancellation on to the child or the call of this step.
    #[event(name = "child-cancelled")]
    ChildCancelled { step: u32 },
    /// The run's progress value, as JSON.
    #[event(name = "progressed")]
    Progressed { json: String },
    /// The function has begun more steps than fit in a batch. The next ones belong to this group.
    #[event(name = "steps-queued")]
    Queued {},
    /// All sleeps up to `last_step` that are due by this time end, in their order.
    #[event(name = "elapsed")]
    Elapsed { at: Timestamp, last_step: u32 },
    /// The orders of some [ties](super::ties), each with its event and its position in that event.
    #[event(name = "ordered")]
    Ordered { ties: Vec<(u32, u32, Vec<u32>)> },
    /// From here on, the run counts the waits that it begins after its cancellation, and that fail.
    /// A function that has seen its cancellation continues as new with a count of at least 1.
    #[event(name = "cancellation-watched")]
    Watched { ignored: u32 },
    /// The waits that were held back fail now, because the function has ignored that many.
    #[event(name = "cancelled-again")]
    CancelledAgain { at: Timestamp, ignored: u32 },
    /// The continuation that follows keeps the seed. In its history, this record has the number of
    /// the earlier calls with each input.
    #[event(name = "seed-kept")]
    SeedKept { counts: Vec<(u64, u64)> },
    #[event(name = "work-owned")]
    Owned { work: Vec<(WorkId, Owned)> },
    #[event(name = "work-released")]
    Released { id: WorkId },
    /// The run has stopped some of its work, and this much remains.
    #[event(name = "work-swept")]
    Swept { rest: Option<Sweep> },
    /// Like `Signalled`, for an update that waits for the promise with this number.
    #[event(name = "update-received")]
    Requested { at: Timestamp, name: String, version: u16, payload: Bytes, number: u64 },
    #[event(name = "update-answered")]
    Replied { number: u64 },
}

/// The value of a step or a signal.
#[derive(Clone)]
pub(super) struct Value {
    pub(super) version: u16,
    pub(super) payload: Bytes,
    /// The number of the promise for which the sender of an update waits.
    pub(super) promise: Option<u64>,
}

/// A step of the history.
pub(super) struct Recorded {
    pub(super) step: u32,
    pub(super) what: Signature,
    pub(super) number: u64,
    /// The digests of the input's value and of the place in the code, if the run was revised.
    pub(super) exact: Option<(u64, u32)>,
}

impl Record {
    /// Returns the name and the value of a signal or an update.
    pub(super) fn signal(&self) -> Option<(&str, Value)> {
        let (name, version, payload, promise) = match self {
            Self::Signalled { name, version, payload, .. } => (name, version, payload, None),
            Self::Requested { name, version, payload, number, .. } => {
                (name, version, payload, Some(*number))
            }
            _ => return None,
        };
        Some((name, Value { version: *version, payload: payload.clone(), promise }))
    }

    /// Returns the time of a signal, an update or a cancellation.
    pub(super) fn arrival(&self) -> Option<Timestamp> {
        match self {
            Self::Signalled { at, .. } | Self::Requested { at, .. } | Self::Cancelled { at } => {
                Some(*at)
            }
            _ => None,
        }
    }

    /// Returns the number of the step that this record begins.
    pub(super) fn step(&self) -> Option<u32> {
        match self {
            Self::Began { step, .. } | Self::Taken { step, .. } => Some(*step),
            _ => None,
        }
    }

    /// Returns the step that this record begins.
    pub(super) fn recorded(&self) -> Option<Recorded> {
        let (step, what, number, exact) = match self {
            Self::Began { step, what, number } => (step, what, number, None),
            Self::Taken { step, what, number, input, site } => {
                (step, what, number, Some((*input, *site)))
            }
            _ => return None,
        };
        Some(Recorded { step: *step, what: what.clone(), number: *number, exact })
    }
}
