//! The stored descriptions of the children and calls that a run may have to stop.

use duractor_journal::EntityId;
use serde::{Deserialize, Serialize};

/// What happens to a child or a call that has not ended when its run ends. Set it with
/// [`Flow::with_close_policy`](super::Flow::with_close_policy).
///
/// A run ends when its function returns, and when it is terminated, deleted or erased. A
/// continuation is not an end.
///
/// A step without a policy is treated like one with [`Cancel`](Self::Cancel), except that a call
/// can [clean up after a cancellation](super::Cancel). A step keeps the policy with which it began.
// This type is stored, so add variants only at the end.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ClosePolicy {
    /// The work continues after the run's end or a [`timeout`](super::Flow::timeout), and its result
    /// is dropped. A termination still cancels a call, and a cancellation still reaches a child.
    Abandon,
    /// A child gets a [`Cancel`](super::Cancel), and can clean up. A call gets no further attempt,
    /// and a running one is [interrupted](crate::activity::Attempt::interrupted).
    ///
    /// Such a call is also cancelled when its run is, unless it is in a
    /// [`shield`](super::Flow::shield). Such a child is terminated when its run is.
    #[default]
    Cancel,
    /// A child is terminated, and so cannot clean up. For a call, this is the same as `Cancel`.
    Terminate,
}

/// A child, or a call that is not abandoned. This type is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owned {
    pub(super) child: Option<EntityId>,
    pub(super) policy: ClosePolicy,
    /// Whether it was in a shield when its history ended.
    pub(super) is_shielded: bool,
}

/// The number of a call, or of the delivery of a command or a child's start. This type is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum WorkId {
    Call(u64),
    Ask(u64),
    Child(u64),
}

impl WorkId {
    pub(super) fn number(self) -> u64 {
        let (Self::Call(number) | Self::Ask(number) | Self::Child(number)) = self;
        number
    }
}

/// The reason to stop a run's work. This type is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Cause {
    /// The run was cancelled. This concerns the work of its earlier histories.
    Cancellation,
    End,
    /// The run was terminated, and so are the descendants that are not abandoned.
    Tree,
}

/// A pass that stops a run's work, which takes several turns if there is much. This type is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sweep {
    pub(super) cause: Cause,
    pub(super) from: WorkId,
}

impl Sweep {
    pub(super) fn new(cause: Cause) -> Self {
        Self { cause, from: WorkId::Call(0) }
    }
}

impl Owned {
    /// Returns what this cause does to the work.
    pub(super) fn fate(&self, cause: Cause) -> ClosePolicy {
        match cause {
            Cause::Cancellation if self.is_shielded => ClosePolicy::Abandon,
            Cause::Cancellation => ClosePolicy::Cancel,
            Cause::End => self.policy,
            Cause::Tree if self.policy == ClosePolicy::Abandon => ClosePolicy::Abandon,
            Cause::Tree => ClosePolicy::Terminate,
        }
    }
}
