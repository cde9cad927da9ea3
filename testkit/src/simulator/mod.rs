//! The deterministic simulator: clock, entropy, disk, network and machines, all driven by one seed.

#[doc(hidden)]
pub mod client;
pub mod disk;
pub(crate) mod due;
pub mod env;
#[doc(hidden)]
pub mod machines;
pub(crate) mod names;
pub mod network;
#[doc(hidden)]
pub mod recorder;
#[doc(hidden)]
pub mod replaying;
#[doc(hidden)]
pub mod report;
pub mod rng;
#[doc(hidden)]
pub mod watchdog;
