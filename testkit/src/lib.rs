//! Testing tools for Duractor and for applications built on it.
//!
//! | To | See |
//! |---|---|
//! | test one entity in a plain `#[test]` | [`entity`] |
//! | test a projection | [`projection`] |
//! | test an application on a simulated cluster, under faults | [`sim`] |
//! | run one script on both simulated nodes and real processes | [`stage`] |
//! | replay the journals of older releases | [`recorded`] |
//! | check a history for linearizability | [`linear`] |
//! | use parts of the simulator directly | [`mod@env`], [`disk`], [`network`], [`rng`] |
//!
//! # Features
//!
//! | Feature | Effect |
//! |---|---|
//! | `entropy` (default) | `HashMap` order, `rand` and `uuid` follow a simulated test's seed |
//! | `tools` (default) | the `sim`, `crash` and `bench` binaries |
//! | `backup` (part of `tools`) | `World::back_up` and `World::restore` |
//! | `no-scenarios` | leaves out Duractor's own simulation scenarios, unless `tools` is enabled |
//!
//! Tests of an application build fastest with `default-features = false` and
//! `features = ["entropy", "no-scenarios"]`.

pub mod convergence;
pub mod entity;
#[cfg(feature = "fuzzing")]
pub mod fuzz;
pub mod linear;
#[cfg(doctest)]
mod pages;
#[doc(hidden)]
pub mod process;
pub mod projection;
pub mod recorded;
#[cfg(any(feature = "tools", not(feature = "no-scenarios")))]
mod scenarios;
pub mod sim;
#[cfg_attr(
    all(feature = "no-scenarios", not(feature = "tools")),
    allow(dead_code, unreachable_pub, reason = "parts of the simulator serve only the scenarios")
)]
mod simulator;
pub mod stage;

// The code that `sim_test` generates refers to this crate by name.
extern crate self as duractor_testkit;

#[cfg(feature = "tools")]
#[doc(hidden)]
pub use scenarios::{backup, backup::sites, everything, projections};
#[cfg(any(feature = "tools", not(feature = "no-scenarios")))]
#[doc(hidden)]
pub use scenarios::{
    bank, bootstrap, cluster as nodes, journal as cluster, planting::unplanted,
    storage as consistency,
};
pub use simulator::{disk, env, network, rng};

pub use duractor::sometimes;
pub use entity::EntityTestKit;
pub use projection::ProjectionTestKit;
pub use simulator::{
    disk::{DiskFaults, Fault, Keep, Op, Rule, SimDisk},
    env::{SimEnv, run_sim},
    rng::Rng,
};
