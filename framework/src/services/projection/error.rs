//! The errors of operating and awaiting projections.

use duractor_journal::EntityId;

use crate::entity::error::AskError;

/// The reason that an operation on a projection failed.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum ProjectionError {
    /// No running version of a projection has this name, or this name and version.
    #[error("there is no projection {name:?}{}", version.map_or(String::new(), |it| format!(" with version {it}")))]
    Unknown {
        /// The name.
        name: String,
        /// The version, if one was given.
        version: Option<u32>,
    },
    /// The projection did not reach a token in time.
    #[error("the projection {name:?} has not reached the token yet{}", cause.as_ref().map_or(String::new(), |it| format!(": {it}")))]
    Timeout {
        /// The projection's name.
        name: String,
        /// The latest error of the worker or of reaching it.
        cause: Option<String>,
    },
    /// The token's entity is in the dead-letter queue.
    #[error("the projection {name:?} has parked the entity's events; retry or discard them")]
    Parked {
        /// The projection's name.
        name: String,
    },
    /// The token is from another cluster, or from before a restore.
    #[error("the token is from another cluster or lineage, so its write may not exist here")]
    ForeignToken,
    /// The entity has no parked event, or is already being retried.
    #[error("the projection {name:?} has no parked event of {entity} that waits for an operator")]
    NotParked {
        /// The projection's name.
        name: String,
        /// The entity.
        entity: EntityId,
    },
    /// A request within the cluster failed.
    #[error(transparent)]
    Ask(#[from] AskError),
    /// The version cannot be forgotten, because it is registered and not retired.
    #[error("version {version} of the projection {name:?} still runs; replace or remove it first")]
    StillRuns {
        /// The projection's name.
        name: String,
        /// The version.
        version: u32,
    },
}
