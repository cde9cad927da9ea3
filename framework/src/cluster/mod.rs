//! Cluster management: membership, joining, and shard placement.
//!
//! The cluster state is an entity of shard 0, so it is ordered, durable and replicated like any
//! other entity. Every change is an event with a reason and a timestamp. The leader of shard 0
//! decides the next steps with a pure planner, and the groups' leaders execute
//! them. Every node has a replica of shard 0 or a mirror of the state, and therefore knows the
//! members, their addresses, and which nodes were removed.
//!
//! ```text
//!             empty directory                              identity
//!  bootstrap ───────────────► forming ─► sole voter of all groups ───► member
//!  start ──► ask the seeds ─► joining: gets the state ─────► caught up ─► joined: gets its share
//!                                                                          │ leave, remove
//!  removed permanently ◄──────── no group depends on it ◄─ replicas move ◄─┘
//! ```
//!
//! The source, from the lowest layer to the highest:
//!
//! | Directory | Contents |
//! |---|---|
//! | `model` | cluster events, the state that they produce, member properties and errors |
//! | `planner` | pure decisions: placement, health, safety checks and rebalancing |
//! | `data_dir` | the data directory's identity and audit log |
//! | `protocol` | messages, RPCs, discovery and joining |
//! | `controller` | the control loop that runs on every node |
//! | top level | the public API, [`Cluster`], and a client's connection to the cluster |

mod changes;
mod client_connection;
pub(crate) mod controller;
pub(crate) mod data_dir;
mod force_new;
mod handle;
mod isolation;
mod links;
pub(crate) mod model;
mod operations;
pub(crate) mod planner;
pub(crate) mod protocol;
mod query;
mod reload;
pub(crate) mod restoring;
mod splitting;
mod start;
mod start_shared;
pub mod status;

#[cfg(feature = "fuzzing")]
pub(crate) use self::protocol::wire::any_bytes;

pub use model::{error, event, load, properties, state};
pub use planner::{balance, balance_status, dry_run, moves, reachability};
pub use protocol::{connect, discovery, groups};

// The planner's internals, which are public only for tests.
#[doc(hidden)]
pub use self::{
    model::view,
    planner::{placement, plan, safety_checks},
};

pub use changes::ClusterChange;
pub use client_connection::ClientComponents;
pub(crate) use client_connection::ClientConnection;
pub(crate) use controller::handoff_hooks::HandoffHooks;
#[doc(hidden)]
pub use controller::lineage_store::first_event_of_lineage;
pub use data_dir::audit::ADMIN_AUDIT_FILE;
pub use data_dir::owner::DataDirOwner;
pub use duractor_journal::{Member, NodeId};
pub(crate) use force_new::SNAPSHOTS;
pub use handle::Cluster;
pub use model::{
    error::{ClusterError, RejectReason},
    lineage::Lineage,
    properties::{Affinity, DrainMode},
    readiness::NotReady,
    state::{ClusterState, Phase},
};
pub use planner::{
    balance_status::BalanceStatus,
    dry_run::{RebalancePlan, WhatIf},
    safety_checks::DrainStatus,
    split_advice::{SplitAdvice, SplitReason},
};
pub use protocol::{groups::Groups, queries::NodeQuery};
pub use start::ClusterComponents;
pub use status::ClusterStatus;
