//! Projections, which keep a read model up to date with a query's events.
//!
//! Each version of a projection has one worker per shard. It runs on the shard's owner, or on every
//! node if the sink is local.
//!
//! | Module | Contents |
//! |---|---|
//! | `sink`, `spec` | the [`Sink`] trait and the definition of a projection |
//! | `api`, `legacy` | the simpler [`Projection`] trait, and its adapter |
//! | `plan`, `start` | type-erased projections, and checking and starting them |
//! | `cursor`, `controls`, `parked` | the entities that store positions, orders and dead letters |
//! | `worker`, `session`, `delivery` | a worker's loop, its positions, and its handling of failures |
//! | `takeover` | switching to a new version |
//! | `missed` | the warning about events that were deleted before they were projected |
//! | `wire`, `owner`, `monitor` | requests between nodes |
//! | `handle`, `status`, `token`, `error` | operating and awaiting projections |

mod api;
mod controls;
mod cursor;
mod delivery;
mod error;
mod handle;
mod legacy;
mod missed;
mod monitor;
pub(crate) mod owner;
mod parked;
mod plan;
mod session;
mod sink;
mod spec;
mod split;
mod start;
mod status;
mod takeover;
pub(crate) mod token;
pub(crate) mod wire;
mod worker;

pub use api::{Chunk, Committed, Deletion, Projection, Resume};
pub use error::ProjectionError;
pub use handle::{ProjectionName, Projections};
pub use sink::{Batch, Sink, SinkError, Worker};
pub use spec::{FailurePolicy, ProjectionSpec};
pub use status::{DeadLetter, ProjectionPhase, ProjectionStatus, WorkerStatus};
pub use token::{ConsistencyToken, InvalidToken};

pub(crate) use controls::ProjectionControls;
pub(crate) use cursor::Cursors;
pub(crate) use parked::Queues;
pub(crate) use plan::Plan;
pub(crate) use start::{Retention, start};
