//! Layer 1: task helpers and test instrumentation.

pub(crate) mod coverage;
#[cfg(feature = "planted")]
#[doc(hidden)]
pub mod planted;
pub(crate) mod task;
pub(crate) mod throttle;
