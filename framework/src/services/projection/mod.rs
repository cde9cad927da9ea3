//! Projections: what keeps a read model up with the events of a kind of entity.
//!
//! A projection has a worker in each shard, which runs where the shard's entities do and reads the node's own
//! log.
//!
//! | module | what it holds |
//! |---|---|
//! | `port` | [`Projection`], and what it is given |
//! | `cursor` | the entity that keeps how far a worker is |
//! | `worker` | from the shard's tail to the projection |

mod api;
mod cursor;
mod worker;

pub use api::{Chunk, Committed, Projection, Resume};

pub(crate) use cursor::Cursors;
pub(crate) use worker::plan;
