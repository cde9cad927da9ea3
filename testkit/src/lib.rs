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
//! | `backup` (default) | `World::back_up` and `World::restore` |

pub mod convergence;
pub mod entity;
pub mod linear;
mod process;
pub mod projection;
pub mod recorded;
pub mod sim;
mod simulator;
pub mod stage;

// The code that `sim_test` generates refers to this crate by name.
extern crate self as duractor_testkit;

pub use simulator::{disk, env, network, rng};

pub use duractor::sometimes;
pub use entity::EntityTestKit;
pub use projection::ProjectionTestKit;
pub use simulator::{
    disk::{DiskFaults, Fault, Keep, Op, Rule, SimDisk},
    env::{SimEnv, run_sim},
    rng::Rng,
};

/// Internals for Duractor's own scenarios and tools. They can change in any release.
#[doc(hidden)]
pub mod __private {
    pub use crate::{
        __named_enum as named_enum,
        sim::run::{Scenario, run_one},
        simulator::{client, machines, recorder, replaying, report, watchdog},
    };

    pub mod process {
        pub use crate::process::*;
    }
}
