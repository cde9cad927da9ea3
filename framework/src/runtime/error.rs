//! Errors that prevent a node from starting.

use std::fmt;

use duractor_journal::{Effect as TookEffect, InvalidId, JournalError};
use duractor_snapshot::SnapshotError;

use crate::{cluster::ClusterError, codec::SchemaError};

/// Why a node does not start. [`NodeError::effect`] says whether something was written.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// A kind, or the name of a singleton, a schedule or a projection, is not allowed.
    #[error(transparent)]
    InvalidId(#[from] InvalidId),
    /// Two entities were registered under one kind.
    #[error("the kind {kind:?} was registered twice")]
    DuplicateKind {
        /// The kind.
        kind: &'static str,
    },
    /// The kind's name is the framework's.
    #[error("the kind {kind:?} is taken: those that begin with `duractor.` are the framework's")]
    ReservedKind {
        /// The kind.
        kind: &'static str,
    },
    /// Two singletons, schedules or projections have one name.
    #[error("the singleton {name:?} was added twice")]
    DuplicateSingleton {
        /// The name.
        name: String,
    },
    /// A schedule's expression is none, or names a time that never comes.
    #[error("the schedule {name:?}: {expression:?} is no cron expression: {reason}")]
    InvalidSchedule {
        /// The schedule's name.
        name: String,
        /// What it was given.
        expression: String,
        /// What is wrong with it.
        reason: String,
    },
    /// A projection is of a kind of entity that the node does not have.
    #[error("the projection {name:?} is of the kind {kind:?}, which is not registered")]
    ProjectionWithoutKind {
        /// The projection's name.
        name: &'static str,
        /// The kind.
        kind: &'static str,
    },
    /// A projection would miss events, and not know it: its kind deletes them, as one with durable state does.
    #[error("the projection {name:?} would miss events, as the kind {kind:?} deletes them")]
    ProjectionOfDeleted {
        /// The projection's name.
        name: &'static str,
        /// The kind.
        kind: &'static str,
    },
    /// Two handlers of the leader take one command.
    #[error("two handlers of the leader take {name:?}")]
    DuplicateHandler {
        /// The command's name.
        name: &'static str,
    },
    /// Names or versions of a kind's events or commands do not fit together.
    #[error("the {what} of {kind:?}: {error}")]
    Schemas {
        /// The kind.
        kind: &'static str,
        /// `"events"` or `"commands"`.
        what: &'static str,
        /// What is wrong.
        error: SchemaError,
    },
    /// The journal did not open.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// The snapshot store did not open.
    #[error(transparent)]
    Snapshots(#[from] SnapshotError),
    /// The node is not in its cluster, or not ready in time.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// An actor of the node did not start.
    #[error("an actor of the node did not start: {reason}")]
    Actor {
        /// Why.
        reason: String,
    },
}

/// Its text: this is what `unwrap`, and a `main` that returns it, print.
impl fmt::Debug for NodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl NodeError {
    /// Whether something was written: a cluster may have taken the node in, or may have been formed, before it
    /// went wrong.
    #[must_use]
    pub fn effect(&self) -> TookEffect {
        match self {
            NodeError::Cluster(error) => error.effect(),
            _ => TookEffect::None,
        }
    }
}
