//! Queries across the entities of a kind.

pub(crate) mod change;
pub(crate) mod keys;
pub(crate) mod reader;
pub(crate) mod selection;
