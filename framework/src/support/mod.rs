//! Layer 1: task helpers, detection of clock steps, and test instrumentation.

pub(crate) mod clock_step;
pub(crate) mod counted;
pub(crate) mod coverage;
pub(crate) mod handover;
pub(crate) mod hangup;
pub(crate) mod hash;
pub(crate) mod lease_clock;
pub(crate) mod listing;
pub(crate) mod load_shedder;
#[cfg(feature = "planted")]
#[doc(hidden)]
pub mod planted;
pub(crate) mod ring;
pub(crate) mod stream_budget;
pub(crate) mod task;
pub(crate) mod throttle;
