//! Duractor's own simulation scenarios, which the `sim` binary runs.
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
pub mod backup;
pub mod bank;
pub mod bootstrap;
pub mod cluster;
mod deployment;
pub mod everything;
mod faults;
mod frames;
pub mod journal;
#[path = "../../../tests/it/macros.rs"]
mod macros;
pub(crate) mod planting;
mod prelude;
pub mod projections;
mod rare;
mod seed;
mod splits;
pub mod storage;
mod threads;

pub use duractor_testkit::__private::report::{Report, Violation};

pub use self::planting::unplanted;
