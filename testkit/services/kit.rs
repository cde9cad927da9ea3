//! The simulator and the entity test kit, compiled from the sources of `duractor-testkit`.

// That crate documents and tests these modules.
#![cfg(not(any(doc, doctest)))]
#![allow(
    dead_code,
    unexpected_cfgs,
    unreachable_pub,
    unused_imports,
    reason = "parts of these modules serve only the scenarios and the tools"
)]

#[path = "../src/entity/mod.rs"]
pub mod entity;
#[path = "../src/recorded.rs"]
pub mod recorded;
#[path = "../src/sim/mod.rs"]
pub mod sim;
#[path = "../src/simulator/mod.rs"]
mod simulator;

pub use duractor::sometimes;
pub use simulator::{
    disk::{self, DiskFaults, Fault, Keep, Op, Rule, SimDisk},
    env::{SimEnv, run_sim},
    network,
    rng::Rng,
};
