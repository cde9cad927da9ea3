//! Tasks that run at times that a cron expression names, each time on one node of the cluster.
//!
//! A scheduled task is a singleton with a record: an entity, in the singleton's own shard, that keeps
//! which occurrence was begun last and which was the last to be settled. What is decided from the record
//! and the clock is decided in one pure function.
//!
//! | module | what it holds |
//! |---|---|
//! | `calendar` | [`Schedule`]; when occurrences are, and which one is next |
//! | `record` | the entity |
//! | `keeper` | [`Occurrence`]; the singleton that runs them |

mod calendar;
mod record;
mod runner;

pub use calendar::Schedule;
pub use runner::Occurrence;

pub(crate) use record::{CountAnew, Schedules};
pub(crate) use runner::plan;
