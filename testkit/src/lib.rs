//! Testing tools for Duractor and for applications built on it.
//!
//! Each module uses only those listed above it:
//!
//! | module | contents |
//! |---|---|
//! | [`rng`](simulator::rng) | a seeded random number generator |
//! | `watchdog` | aborts runs in which virtual time stops advancing |
//! | [`disk`](simulator::disk) | a simulated disk that loses, tears and corrupts writes as real disks do |
//! | [`mod@env`] | the simulated environment of one node; [`run_sim`] runs a test in it |
//! | `fuzz` | fuzz targets for all code that parses external or stored bytes (feature `fuzzing`) |
//! | [`storage`](scenarios::storage) | crash-consistency tests of the log and the snapshot store over many seeds |
//! | `rare` | selects the simulated runs that favor rare code paths |
//! | [`bank`](scenarios::bank) | a transfer workload and its checks |
//! | [`journal`](scenarios::journal) | journal groups on several simulated nodes: network, faults and checks |
//! | `machines` | simulated machines and their processes |
//! | [`cluster`](scenarios::cluster) | clusters of complete simulated nodes: entities, singletons and membership changes |
//! | [`linear`] | a linearizability checker |
//! | [`recorded`] | journals of older releases, stored as text for tests to replay |
//! | [`entity`] | the entity test kit, for plain `#[test]`s of an application's entities |
//! | [`projection`] | the test kit for an application's projections |
//! | [`sim`] | deterministic simulation of an application's cluster |
//! | [`process`] | clusters of real processes, for `stage` and the `crash` and `bench` binaries |
//! | [`stage`] | scripts that run on both simulated nodes and real processes |
//! | `pages` | the pages in `docs` as doc tests |
//!
//! To test an application, use [`entity`], [`projection`], [`recorded`], [`sim`], [`stage`] and
//! [`linear`].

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
    allow(dead_code, reason = "parts of the simulator serve only the scenarios")
)]
mod simulator;
pub mod stage;

// The code that `sim_test` generates refers to this crate by name.
extern crate self as duractor_testkit;

#[cfg(any(feature = "tools", not(feature = "no-scenarios")))]
#[doc(hidden)]
pub use scenarios::{bank, cluster as nodes, journal as cluster, storage as consistency};
pub use simulator::{disk, env, network, rng};

pub use duractor::sometimes;
pub use entity::EntityTestKit;
pub use projection::ProjectionTestKit;
pub use simulator::{
    disk::{DiskFaults, Fault, Keep, Op, Rule, SimDisk},
    env::{SimEnv, run_sim},
    rng::Rng,
};
