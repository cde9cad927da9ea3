//! Clusters of real processes, for [`stage`](crate::stage) and for Duractor's own tools.
//!
//! A parent starts node processes, which run the same program.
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
//! | [`program`] | any program as a child process: its output, its signals and its end |
//! | [`wire`] | messages between parent and node |
//! | [`control`] | the parent's side of the control connection |
//! | `whose` | identification of the node at the other end of a connection |
//! | [`proxy`] | the network between the nodes, which can be partitioned |
//! | [`child`] | one node process with its control connection |
//! | [`serve`] | in the node: its side of the control connection |
//! | [`whole`] | in the node: a complete node with cluster membership and entities |
//! | [`cluster`] | in the parent: all nodes of a cluster |

pub mod child;
pub mod cluster;
pub mod control;
pub mod program;
pub mod proxy;
pub mod serve;
pub mod whole;
mod whose;
pub mod wire;

pub use child::Child;
pub use cluster::{Cluster, Setup};
pub use program::{PATIENCE, Process, poll};
pub use proxy::{Cut, Proxy};
pub use whole::{Application, WholeNode};

/// An error that ends a tool early.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;
