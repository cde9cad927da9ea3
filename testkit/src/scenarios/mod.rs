//! Duractor's own simulation scenarios, which the `sim` binary runs. Tests of an application do not
//! need them.
//!
//! Invariant V requires recovery within 10 s. `journal` and `cluster` enforce that for shards,
//! entities and the leader, but other checks allow longer:
//!
//! - `cluster` allows 15 s for entities in transfers, 20 s for locks, singletons and barriers, 30 s
//!   for deliveries and reminders, 40 s for schedules, and 60 s for placing every replica.
//! - `bootstrap`, `projections`, `everything` and its presets allow 60 s, and 90 s to notice a
//!   damaged backup.
//! - `sim_test` allows 20 s for entities and 30 s for invariants.
//! - `crash` allows 15 or 20 s of real time.

pub mod app;
#[cfg(feature = "tools")]
pub mod backup;
#[doc(hidden)]
pub mod bank;
pub mod bootstrap;
pub mod cluster;
#[cfg(feature = "tools")]
mod deployment;
#[cfg(feature = "tools")]
pub mod everything;
pub mod journal;
mod macros;
pub(crate) mod planting;
mod prelude;
#[cfg(feature = "tools")]
pub mod projections;
pub(crate) mod rare;
mod seed;
pub mod storage;
