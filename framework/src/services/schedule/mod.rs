//! Tasks that run at the times given by a cron expression, each time on one node of the cluster.
//!
//! A scheduled task is a singleton with a record. The record is an entity in the singleton's own
//! shard that stores which occurrence was last started and which was last settled. One pure
//! function makes all decisions from the record and the clock.
//!
//! | Module | Contents |
//! |---|---|
//! | `calendar` | [`Schedule`], and the calculation of the next action |
//! | `pattern` | the instants that a cron expression matches in a time zone |
//! | `progress` | the recent and next occurrences |
//! | `record` | the record entity |
//! | `runner` | [`Occurrence`], and the singleton that runs occurrences |
//! | `zone` | time zones |

mod calendar;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzzing;
mod pattern;
mod progress;
mod record;
mod runner;
mod zone;

pub use calendar::Schedule;
pub use progress::Occurrences;
pub use runner::Occurrence;

pub(crate) use progress::occurrences;
pub(crate) use record::{ResetSchedule, Schedules};
pub(crate) use runner::plan;

use crate::runtime::service::{Declarations, Service};

/// The service of the records. The tasks run as singletons.
pub(super) struct ScheduleService;

impl Service for ScheduleService {
    fn declare(&self, node: &mut Declarations) {
        node.kind(Schedules);
    }
}
