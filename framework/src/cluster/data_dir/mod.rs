//! A node's data directory: its identity, its audit log, and setting it aside after corruption.

pub(crate) mod audit;
pub(crate) mod claim;
pub(crate) mod counters;
pub(crate) mod database;
pub(crate) mod files;
pub(crate) mod identity;
pub(crate) mod mirror_file;
pub(crate) mod misplaced;
pub(crate) mod owner;
pub(crate) mod restored;
pub(crate) mod set_aside;
pub(crate) mod standalone;
