//! A cluster: which nodes it has, how a node becomes one of them, and which of them keep what.
//!
//! The cluster's state is an entity of shard 0, so it is ordered, durable and replicated like
//! everything else, and every change of it is an event with a reason and a time. Whoever leads shard
//! 0 decides what to do next ([`plan`](mod@plan), pure) and has it done by the groups' leaders. Every
//! node follows shard 0, and so knows the members, their addresses, and who was removed.
//!
//! ```text
//!             empty directory                              identity
//!  bootstrap ───────────────► forming ─► all groups with this voter ─► member
//!  start ──► ask the seeds ─► joining: learner of shard 0 ─► caught up ─► joined: gets its share
//!                                                                          │ leave, remove
//!  removed: never comes back ◄── no group counts on it ◄── replicas move ◄─┘
//! ```
//!
//! The modules, in an order in which each uses only those above it:
//!
//! | module | what it holds |
//! |---|---|
//! | [`error`] | what can go wrong, and what to do |
//! | [`properties`], [`event`], [`state`] | what members are, what happened to the cluster, and what it amounts to |
//! | `spread`, [`placement`] | which node keeps which shard. Pure |
//! | [`view`], `wanted`, [`checks`] | what the leader of shard 0 sees, what the state wants; what may be drained, removed, stopped. Pure |
//! | [`sight`], `sickness` | who sees whom; who had better lead nothing for a while. Pure |
//! | `noted`, [`plan`](mod@plan), [`balance`], [`forecast`], [`moves`], [`overview`] | what to record, the next steps, what to move for load, a dry run, what is under way, how far it is. Pure |
//! | `identity`, `audit`, `damage` | the data directory: whose it is, what was done to it, setting it aside |
//! | `wire`, `calls` | what nodes say to each other |
//! | `gate` | nobody but members gets through to the journal |
//! | [`groups`], [`connect`] | what a journal and its links must be able to do |
//! | [`discovery`], `join` | finding other nodes, and asking to be let in |
//! | `records` | the state in the journal |
//! | `tenant` | what runs on top of the journal, and is asked before a group changes |
//! | `guests` | clients that are linked to this node |
//! | `shared`, `hello`, `probe`, `execute`, `decide`, `manager`, `desk` | what runs on every node |
//! | [`status`], `links`, `start`, `force`, `handle`, `operate`, `changes` | the ways in: [`Cluster`] |
//! | `visit` | a client's side: who the members are, and the links to them |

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
