//! Placement, health and rebalancing decisions. Everything here is a pure function of the cluster's
//! state and of what its members report.

pub(crate) mod auto_events;
pub mod balance;
pub mod balance_status;
pub(crate) mod desired;
pub mod dry_run;
pub(crate) mod health;
pub mod moves;
pub mod placement;
pub mod plan;
pub mod reachability;
pub(crate) mod redundancy;
pub mod safety_checks;
pub(crate) mod split_advice;
pub(crate) mod spread;
