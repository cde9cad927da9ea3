//! The control loop that runs on every member. On the leader of shard 0 it also records changes to
//! the cluster's state and executes the planner's steps.

pub(crate) mod clients;
pub(crate) mod context;
pub(crate) mod decide;
pub(crate) mod execute;
pub(crate) mod founding;
pub(crate) mod handoff_hooks;
pub(crate) mod handshake;
mod leasing;
pub(crate) mod lineage_store;
pub(crate) mod manager;
pub(crate) mod mirror;
pub(crate) mod mirroring;
pub(crate) mod old_copy;
pub(crate) mod probe;
pub(crate) mod readiness;
pub(crate) mod request_handler;
mod slow_links;
pub(super) mod split;
pub(crate) mod state_store;
pub(crate) mod task_delay;
pub(crate) mod witness;
