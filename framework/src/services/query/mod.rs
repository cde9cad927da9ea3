//! Queries: streams of events, earlier states, and the keys of a kind.

pub(crate) mod change;
pub(crate) mod cursor;
pub(crate) mod entity;
pub(crate) mod error;
pub(crate) mod events;
pub(crate) mod keys;
pub(crate) mod merge;
pub(crate) mod owner;
pub(crate) mod reader;
pub(crate) mod selection;
pub(crate) mod source;
mod states;
pub(crate) mod wire;
