//! The deterministic simulator: clock, entropy, disk, network and machines, all driven by one seed.

pub(crate) mod client;
pub mod disk;
pub(crate) mod due;
pub mod env;
pub(crate) mod faults;
pub(crate) mod frames;
pub(crate) mod lock;
pub(crate) mod machines;
pub(crate) mod names;
pub mod network;
pub(crate) mod recorder;
pub(crate) mod replaying;
pub(crate) mod report;
pub mod rng;
pub(crate) mod splits;
#[cfg(feature = "tools")]
pub(crate) mod threads;
pub(crate) mod watchdog;
