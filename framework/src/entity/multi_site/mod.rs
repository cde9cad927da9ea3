//! Entities that accept commands at every site.

pub(crate) mod crdt;
pub(crate) mod stamp;
