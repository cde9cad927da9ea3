//! The commands that work on local files, and need no running node.

pub(crate) mod backup;
pub(crate) mod certs;
pub(crate) mod config;
mod data_dir;
pub(crate) mod dump;
pub(crate) mod force;
pub(crate) mod key_file;
pub(crate) mod keys;
pub(crate) mod token;
pub(crate) mod verify;
