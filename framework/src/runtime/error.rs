//! Errors that prevent a node from starting.

use std::fmt;

use duractor_journal::{CommitStatus, InvalidId, JournalError};
use duractor_snapshot::SnapshotError;

use crate::{
    cluster::{ClusterError, model::restore_error::RestoreError},
    codec::{
        SchemaError,
        catalog::{SchemaConflict, UnstorableType, describe_all},
        stored_name::{StoredName, advise},
    },
};

/// The reason why a node failed to start, or to shut down completely. [`NodeError::commit_status`]
/// reports whether a start may have written anything.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The name of an entity kind, singleton, schedule or projection is invalid.
    #[error(transparent)]
    InvalidId(#[from] InvalidId),
    /// Two entity types were registered with the same kind.
    #[error("the kind {kind:?} was registered twice")]
    DuplicateKind {
        /// The entity kind.
        kind: &'static str,
    },
    /// The kind's name is reserved for the framework.
    #[error(
        "the kind {kind:?} is reserved: names starting with `duractor.` belong to the framework"
    )]
    ReservedKind {
        /// The entity kind.
        kind: &'static str,
    },
    /// Two singletons, schedules or projections have the same name.
    #[error("two singletons, schedules or projections are named {name:?}; give one another name")]
    DuplicateSingleton {
        /// The duplicated name.
        name: String,
    },
    /// A schedule's cron expression is invalid or never matches.
    #[error("schedule {name:?} has an invalid cron expression {expression:?}: {reason}")]
    InvalidSchedule {
        /// The schedule's name.
        name: String,
        /// The cron expression.
        expression: String,
        /// The reason why the expression is invalid.
        reason: String,
    },
    /// A projection reads an entity kind that is not registered on the node.
    #[error("the projection {name:?} reads the kind {kind:?}, which is not registered")]
    ProjectionWithoutKind {
        /// The projection's name.
        name: &'static str,
        /// The entity kind.
        kind: &'static str,
    },
    /// Two leader handlers were registered for the same command.
    #[error("two leader handlers were registered for {name:?}")]
    DuplicateHandler {
        /// The command's name.
        name: &'static str,
    },
    /// The names or versions of a kind's events or commands are invalid or conflict.
    #[error("invalid {what} of the kind {kind:?}: {error}")]
    Schemas {
        /// The entity kind.
        kind: &'static str,
        /// `"events"` or `"commands"`.
        what: &'static str,
        /// The underlying error.
        error: SchemaError,
    },
    /// The journal could not be opened.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// The snapshot store could not be opened.
    #[error(transparent)]
    Snapshots(#[from] SnapshotError),
    /// The node could not join its cluster, or did not become ready in time.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// One of the node's actors failed to start.
    #[error("an actor of the node failed to start: {reason}")]
    Actor {
        /// The cause of the failure.
        reason: String,
    },
    /// A schedule names a time zone that is not in the IANA database.
    #[error(
        "schedule {name:?} has the unknown time zone {zone:?}; use an IANA name such as \
         \"Europe/Berlin\""
    )]
    UnknownTimeZone {
        /// The schedule's name.
        name: String,
        /// The time zone's name.
        zone: String,
    },
    /// Types changed in a way that would misread stored data, or the commands and replies of another
    /// release.
    #[error("{}", describe_all(conflicts))]
    ChangedShapes {
        /// One conflict for each type.
        conflicts: Vec<SchemaConflict>,
    },
    /// Another release recorded a different shape for a kind's state while this node was starting.
    #[error(
        "another release recorded a different shape for the state of the kind {kind:?} while this \
         node was starting; start this node again"
    )]
    ShapesRaced {
        /// The entity kind.
        kind: String,
    },
    /// A standalone node's directory holds an unfinished restore, or the restore at startup failed.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The encryption keys could not be loaded.
    #[error(transparent)]
    Encryption(#[from] duractor_journal::encryption::EncryptionError),
    /// A projection's definition is invalid.
    #[error("the projection {name:?} is invalid: {reason}")]
    InvalidProjection {
        /// The projection's name.
        name: &'static str,
        /// What is wrong.
        reason: &'static str,
    },
    /// The node was given two places for the same data.
    #[error("conflicting storage settings: {reason}")]
    StorageConflict {
        /// The conflict and its remedy.
        reason: &'static str,
    },
    /// An event-sourced kind has both `multi_site` and `delete_events`.
    #[error("the multi-site kind {kind:?} cannot delete its events, because other sites need them")]
    MultiSiteDeletesEvents {
        /// The entity kind.
        kind: &'static str,
    },
    /// A kind's `multi_site` setting differs from the one with which its data was written.
    #[error(
        "the kind {kind:?} was stored with multi_site({was_multi_site}), and changing that would \
         make the sites diverge; restore the setting, and use a new kind for the other one"
    )]
    MultiSiteChanged {
        /// The entity kind.
        kind: &'static str,
        /// The earlier setting.
        was_multi_site: bool,
    },
    /// Two activities have the same name.
    #[error("the activity {activity:?} is registered twice; give each input type its own name")]
    DuplicateActivity {
        /// The name of the activity's input.
        activity: &'static str,
    },
    /// An activity has a [`Limit`](crate::activity::Limit) that allows no attempts.
    #[error("the activity {activity:?} has a limit of 0; raise it, or leave it out for no limit")]
    ZeroLimit {
        /// The name of the activity's input.
        activity: &'static str,
    },
    /// A kind handles the result of an activity that is not registered.
    #[error(
        "the kind {kind:?} calls the activity {activity:?}; register it with `NodeBuilder::activity`"
    )]
    MissingActivity {
        /// The entity kind.
        kind: String,
        /// The name of the activity's input.
        activity: String,
    },
    /// The release lacks names under which data is stored, and either adds others that may replace
    /// them or has removed the handler of an [`Answered`](crate::entities::Answered).
    #[error("{}", advise(names))]
    MissingNames {
        /// The names. Restore them, or [retire](crate::NodeBuilder::retire) them.
        names: Vec<StoredName>,
    },
    /// An event or a state has a field that cannot be stored.
    #[error(transparent)]
    Unstorable(UnstorableType),
    /// The node has shut down, but its backups may lack its latest writes. Only
    /// [`Node::try_shutdown`](crate::Node::try_shutdown) returns this.
    #[error(
        "the node has shut down, but the backups may lack its latest writes, so keep its data: \
         {reason}"
    )]
    #[non_exhaustive]
    NotArchived {
        /// Why the writes could not be archived.
        reason: String,
    },
    /// A [source](crate::broker::Source)'s definition is invalid.
    #[error("the source {name:?} is invalid: {reason}")]
    InvalidSource {
        /// The source's name.
        name: String,
        /// What is wrong.
        reason: String,
    },
}

/// Delegates to `Display`, so that `unwrap` and a `main` that returns this error print a readable
/// message.
impl fmt::Debug for NodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl NodeError {
    /// Returns whether anything may have been written. The node may have joined or formed a cluster
    /// before the failure.
    #[must_use]
    pub fn commit_status(&self) -> CommitStatus {
        match self {
            NodeError::Cluster(error) => error.commit_status(),
            _ => CommitStatus::None,
        }
    }
}
