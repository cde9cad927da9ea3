//! Cluster management: membership, joining, and shard placement.
//!
//! The cluster state is an entity of shard 0, so it is ordered, durable and replicated like any
//! other entity. Every change is an event with a reason and a timestamp. The leader of shard 0
//! decides the next steps with a pure planner ([`plan`](mod@plan)), and the groups' leaders execute
//! them. Every node replicates shard 0, and therefore knows the members, their addresses, and which
//! nodes were removed.
//!
//! ```text
//!             empty directory                              identity
//!  bootstrap ───────────────► forming ─► sole voter of all groups ───► member
//!  start ──► ask the seeds ─► joining: learner of shard 0 ─► caught up ─► joined: gets its share
//!                                                                          │ leave, remove
//!  removed permanently ◄──────── no group depends on it ◄─ replicas move ◄─┘
//! ```
//!
//! The modules, from the lowest layer to the highest:
//!
//! | Module | Contents |
//! |---|---|
//! | [`error`](model::error) | errors and their remedies |
//! | [`properties`](model::properties), [`event`](model::event), [`state`](model::state) | member properties, cluster events and the resulting state |
//! | `spread`, [`placement`](planner::placement) | the assignment of shards to nodes; pure |
//! | [`view`](model::view), `desired`, [`safety_checks`](planner::safety_checks) | the observed state, the desired state, and safety checks for draining, removing and stopping nodes; pure |
//! | [`reachability`](planner::reachability), `health` | reachability between members, and unhealthy members that should not lead; pure |
//! | `auto_events`, [`plan`](mod@plan), [`balance`](planner::balance), [`dry_run`](planner::dry_run), [`moves`](planner::moves), [`balance_status`](planner::balance_status) | automatic events, next steps, load balancing, dry runs, moves in progress and rebalancing status; pure |
//! | `identity`, `audit`, `set_aside` | the data directory: its identity, its audit log, and setting it aside |
//! | `wire`, `rpc` | messages and RPCs between nodes |
//! | `peer_filter` | the filter that lets only members reach the journal |
//! | [`groups`](protocol::groups), [`connect`](protocol::connect) | the traits that a journal and its links must implement |
//! | [`discovery`](protocol::discovery), `join` | discovering other nodes and joining a cluster |
//! | `state_store` | storage of the cluster state in the journal |
//! | `handoff_hooks` | hooks into the entity runtime, called before a group changes |
//! | `clients` | the clients connected to this node |
//! | `context`, `handshake`, `probe`, `execute`, `decide`, `manager`, `request_handler` | the controller that runs on every node |
//! | [`status`], `links`, `start`, `force_new`, `handle`, `operations`, `changes` | the public API: [`Cluster`] |
//! | `client_connection` | the client side: tracking members and connecting to them |

mod changes;
mod client_connection;
pub(crate) mod controller;
pub(crate) mod data_dir;
mod force_new;
mod handle;
mod links;
pub(crate) mod model;
mod operations;
pub(crate) mod planner;
pub(crate) mod protocol;
mod start;
pub mod status;

#[cfg(feature = "fuzzing")]
pub(crate) use self::protocol::wire::any_bytes;

pub use model::{error, event, properties, state, view};
pub use planner::{
    balance, balance_status, dry_run, moves, placement, plan, reachability, safety_checks,
};
pub use protocol::{connect, discovery, groups};

// The former names of four modules.
#[doc(hidden)]
pub use planner::{
    balance_status as overview, dry_run as forecast, reachability as sight, safety_checks as checks,
};

pub use changes::ClusterChange;
pub use client_connection::ClientParts;
pub(crate) use client_connection::Visit;
pub(crate) use controller::handoff_hooks::Tenant;
pub(crate) use force_new::SNAPSHOTS;
pub use handle::Cluster;
pub use model::{
    error::{ClusterError, Refusal},
    properties::{Affinity, DrainMode},
    state::{ClusterState, Phase},
};
pub use planner::{
    balance_status::BalanceStatus,
    dry_run::{Forecast, WhatIf},
    safety_checks::DrainStatus,
};
pub use protocol::groups::Groups;
pub use start::Parts;
pub use status::ClusterStatus;
