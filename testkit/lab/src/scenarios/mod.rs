//! Duractor's own simulation scenarios, which the `sim` binary runs.
//!
//! Invariant V requires recovery within 10 s. `journal` enforces that for shards, and `everything`
//! and its presets for entities and the leader. Sites and a witness add their configured waits for
//! entities. Other checks allow longer:
//!
//! - `everything` allows 15 s for transactions, 20 s for locks, singletons and barriers, 30 s for
//!   deliveries and reminders, 40 s for schedules, 90 s to notice a damaged backup, and 60 s for
//!   the rest.
//! - `sim_test` allows 20 s for entities and 30 s for invariants.
//! - `crash` allows 15 or 20 s of real time.

pub mod app;
pub mod bank;
pub mod everything;
mod faults;
mod frames;
pub mod journal;
#[path = "../../../tests/it/macros.rs"]
mod macros;
pub(crate) mod planting;
mod prelude;
pub mod presets;
mod rare;
mod seed;
pub mod storage;
mod threads;

pub use duractor_testkit::__private::report::{Report, Violation};

pub use self::planting::unplanted;
