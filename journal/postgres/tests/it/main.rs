//! All integration tests in one binary.

#![allow(clippy::unwrap_used, reason = "tests")]

#[macro_use]
mod common;
mod data_dir;
mod encryption;
mod restores;
mod rows;
mod servers;
mod settings;
mod simulated;
mod sites;
mod splits;

use duractor::prelude::*;

include!("../../../../docs/code/counter.rs");
