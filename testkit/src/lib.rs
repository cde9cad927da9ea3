//! What Duractor and its users test with.
//!
//! Start here, then read downwards; each module uses only those above it:
//!
//! | module | what it holds |
//! |---|---|
//! | [`rng`] | random numbers that follow from a seed |
//! | `watchdog` | an end for runs in which virtual time stands still |
//! | [`disk`] | a simulated disk that loses, tears and spoils what real disks do |
//! | [`mod@env`] | all seams of one node, simulated; [`run_sim`] runs a test on them |
//! | `fuzz` | everything that reads bytes from outside or from disk, as functions (feature `fuzzing`) |
//! | [`consistency`] | crash-consistency of the log and the snapshot store over many seeds |
//! | `rare` | which simulated runs take rare ways often |
//! | [`bank`] | transfers between entities, and their checks |
//! | [`cluster`] | journal groups on several simulated nodes: network, troubles, checks |
//! | `machines` | simulated machines and the processes on them |
//! | [`nodes`] | clusters of whole simulated nodes: entities, singletons, changes of members |
//! | [`linear`] | a checker of linearizability |
//! | [`recorded`] | journals of older releases, as texts that tests replay |
//! | [`entity`] | the entity test kit, for plain `#[test]`s of an application's entities |
//! | [`projection`] | the test kit for an application's projections |
//! | [`sim`] | simulated clusters for tests of an application |
//! | [`process`] | clusters of real processes, for `stage` and the binaries `crash` and `bench` |
//! | [`stage`] | scripts that run on simulated nodes and on real processes |
//! | `pages` | the pages of `docs` as doc tests |
//!
//! For an application's own tests: [`entity`], [`projection`], [`recorded`], [`sim`], [`stage`] and [`linear`].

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

// What `sim_test` makes names this crate.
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
