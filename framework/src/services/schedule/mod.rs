//! Tasks that run at the times given by a cron expression, each time on one node of the cluster.
//!
//! A scheduled task is a singleton with a record. The record is an entity in the singleton's own
//! shard that stores which occurrence was last started and which was last settled. One pure
//! function makes all decisions from the record and the clock.
//!
//! | Module | Contents |
//! |---|---|
//! | `calendar` | [`Schedule`], and the calculation of the next occurrence |
//! | `record` | the record entity |
//! | `runner` | [`Occurrence`], and the singleton that runs occurrences |

mod calendar;
mod record;
mod runner;

pub use calendar::Schedule;
pub use runner::Occurrence;

pub(crate) use record::{ResetSchedule, Schedules};
pub(crate) use runner::plan;
