//! Clusters of real processes, used by `crash` and `bench` for more than one node.
//!
//! A parent starts node processes, which run the same program with the hidden `node` subcommand.
//! Each has its own data directory, real links to the others, and a control connection over which
//! the parent sends requests. A node exits when its parent does.
//!
//! ```text
//!            control: one JSON line per request and response
//!   parent ──────────────┬──────────────┬──────────────┐
//!     │               node 1         node 2         node 3     one process each
//!     └─ proxy ◀────── links ─────── links ──────── links      (or directly to each other)
//! ```
//!
//! Each module uses only those listed above it:
//!
//! | module | contents |
//! |---|---|
//! | [`wire`] | messages between parent and node |
//! | [`control`] | the parent's side of the control connection |
//! | `whose` | identification of the node at the other end of a connection |
//! | [`proxy`] | the network between the nodes, which can be partitioned |
//! | [`child`] | one node process: start, kill, freeze and stop |
//! | [`owner`] | in the node: writes that take effect once across leader changes |
//! | [`node`] | in the node: opens the links and journal, and serves control requests |
//! | [`whole`] | in the node: a complete node with cluster membership and entities |
//! | [`cluster`] | in the parent: all nodes of a cluster |
//! | [`client`] | in the parent: writes routed to the current leaders |

pub mod child;
pub mod client;
pub mod cluster;
pub mod control;
pub mod node;
pub mod owner;
pub mod proxy;
pub mod whole;
mod whose;
pub mod wire;

pub use child::Child;
pub use client::Client;
pub use cluster::{Cluster, Setup};
pub use node::{Handler, Node};
pub use proxy::{Cut, Proxy};
pub use whole::{Application, WholeNode};

/// An error that ends a tool early.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;
