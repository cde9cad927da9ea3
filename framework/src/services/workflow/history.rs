//! The events of a workflow, and the state that they add up to. Both are stored.

use std::fmt;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use duractor_journal::{EntityId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::{
    Event,
    entity::{activity_result::ActivityFailure, system_state::activities::CallKey},
};

/// The reason why a step has no value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum StepError {
    /// The workflow was [cancelled](super::Cancel) while it slept or waited for a signal.
    #[error("the workflow was cancelled")]
    Cancelled,
    /// The signal did not arrive in time.
    #[error("the signal did not arrive in time")]
    TimedOut,
    /// The call to an activity ended without a reply.
    #[error(transparent)]
    Activity(ActivityFailure),
    /// The entity did not accept the command, for this reason.
    #[error("the command was not delivered: {0}")]
    Undelivered(String),
    /// The entity executed the command, but its reply was too large to store.
    #[error("the command was executed, but its reply was too large to store")]
    ReplyLost,
}

/// An encoded reply, or the reason why there is none.
pub(super) type StepResult = Result<Bytes, StepError>;

/// What a step does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Action {
    Call,
    Ask,
    Sleep,
    CancelCall,
    Patch,
}

/// The part of a step that a replay must reproduce.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signature {
    pub(super) action: Action,
    pub(super) name: String,
    /// The version of the step's command.
    pub(super) version: u16,
    /// A summary of the step's input.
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
        }
    }
}

/// An event of a workflow.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Event)]
pub enum Record {
    #[event(name = "started")]
    Started { at: Timestamp, version: u16, input: Bytes },
    #[event(name = "signalled")]
    Signalled { at: Timestamp, name: String, version: u16, payload: Bytes },
    #[event(name = "cancelled")]
    Cancelled { at: Timestamp },
    /// `number` is that of the call or the delivery, or the time at which the sleep ends.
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
}

/// The state of a workflow.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct History {
    /// The events to replay. A workflow that has ended has none.
    pub(super) records: Vec<Record>,
    /// The highest number that a step has had.
    pub(super) last_step: u32,
    pub(super) must_restart: bool,
    restarts: u32,
    /// The encoded reply, or the reason for the termination.
    pub(super) end: Option<Result<Bytes, String>>,
}

impl History {
    pub(super) fn apply(&mut self, record: &Record) {
        match record {
            Record::Finished { reply } => self.end(Ok(reply.clone())),
            Record::Terminated { reason } => self.end(Err(reason.clone())),
            Record::RestartRequested { .. } => self.must_restart = self.end.is_none(),
            Record::Restarted { discarded } => {
                self.must_restart = false;
                self.restarts += 1;
                self.records.retain(|record| match record {
                    Record::Began { step, .. } | Record::Ended { step, .. } => {
                        !discarded.contains(step)
                    }
                    _ => true,
                });
            }
            _ => {
                if let Record::Began { step, .. } = record {
                    self.last_step = self.last_step.max(*step);
                }
                self.records.push(record.clone());
            }
        }
    }

    fn end(&mut self, end: Result<Bytes, String>) {
        *self = Self { end: self.end.take().or(Some(end)), ..Self::default() };
    }

    pub(super) fn is_running(&self) -> bool {
        self.records.iter().any(|record| matches!(record, Record::Started { .. }))
    }

    /// Returns the idempotency key of a call that follows the history and the `new` records.
    ///
    /// The key depends on the run's start, the input, and the number of equal calls before it. A run
    /// that has lost its last steps in a restore therefore repeats them with the same keys.
    pub(super) fn call_key(&self, id: &EntityId, new: &[Record], call: &Signature) -> CallKey {
        let mut started = 0;
        let mut equal = 0;
        for record in self.records.iter().chain(new) {
            match record {
                Record::Started { at, .. } => started = at.0,
                Record::Began { what, .. } if what == call => equal += 1,
                _ => {}
            }
        }
        let Signature { name, digest: input, .. } = call;
        let numbers = [started, self.restarts.into(), *input, equal].map(u64::to_be_bytes).concat();
        let texts = [id.kind(), id.key(), name].join("\0");
        let hash = digest(&SHA256, &[&numbers, texts.as_bytes()].concat());
        std::array::from_fn(|at| hash.as_ref()[at])
    }

    /// Returns each step that has this action, with its `number`.
    pub(super) fn steps(&self, action: Action) -> impl Iterator<Item = (u32, u64)> {
        self.records.iter().filter_map(move |record| match record {
            Record::Began { step, what, number } if what.action == action => Some((*step, *number)),
            _ => None,
        })
    }
}
