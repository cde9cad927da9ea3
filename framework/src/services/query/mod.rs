//! Queries across the entities of a kind.

pub(crate) mod keys;
