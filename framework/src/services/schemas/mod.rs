//! Stored schemas: the record of the shapes with which an application has written its data.
//!
//! The shapes are events of one stream in shard 0, of which every member has a replica. A node
//! compares its own shapes with them before it runs any entity ([`startup`]), and a client before
//! it sends a command ([`client`]).

pub(crate) mod client;
pub(crate) mod copied;
mod file;
pub(crate) mod startup;
pub(crate) mod store;
mod stored;
mod usage;

pub use self::{
    file::{SchemaFile, SchemaFileError},
    stored::{ShapeOf, StoredSchemas, StoredShape},
};

/// The name that stands in for an entity kind in the shapes of leader handlers.
pub(crate) const LEADER_KIND: &str = "duractor.leader";
