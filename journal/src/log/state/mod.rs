//! The state of an open log: recovery at startup, applying committed entries, and the context that
//! readers and writers share.

pub(crate) mod apply;
pub(crate) mod checkpoint_admission;
pub(crate) mod disk_full_backoff;
pub(crate) mod divergence_flag;
pub(crate) mod group_state;
pub(crate) mod open;
pub(crate) mod options;
pub(crate) mod purge_work;
pub(crate) mod recover;
pub(crate) mod recovery_flag;
pub(crate) mod shared;
pub(crate) mod sync_latency;
pub(crate) mod throttle;
pub(crate) mod vote_floor;
