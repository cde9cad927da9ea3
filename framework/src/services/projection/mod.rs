//! Projections, which keep a read model up to date with the events of a kind of entity.
//!
//! A projection has one worker per shard, which runs on the shard's owner and reads that node's
//! local log.
//!
//! | Module | Contents |
//! |---|---|
//! | `api` | the [`Projection`] trait and its inputs |
//! | `cursor` | the entity that stores a worker's position |
//! | `lineage` | starting over after a restore |
//! | `missed` | the warning about events that were deleted before they were projected |
//! | `worker` | the task that feeds the shard's tail to the projection |

mod api;
mod cursor;
mod lineage;
mod missed;
mod sink;
mod spec;
mod worker;

pub use api::{Chunk, Committed, Deletion, Projection, Resume};
pub use sink::{Batch, Sink, SinkError, Worker};
pub use spec::{FailurePolicy, ProjectionSpec};

pub(crate) use cursor::Cursors;
pub(crate) use worker::plan;
