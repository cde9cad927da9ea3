//! Clusters of real processes for `crash` and `bench`: the test kit's harness, with nodes that have
//! only links and a journal.
//!
//! | module | contents |
//! |---|---|
//! | [`owner`] | in the node: writes that take effect once across leader changes |
//! | [`node`] | in the node: opens the links and journal, and serves control requests |
//! | [`client`] | in the parent: writes routed to the current leaders |

pub mod client;
pub mod node;
pub mod owner;

pub use duractor_testkit::__private::process::*;

pub use self::{
    client::Client,
    node::{Handler, Node},
};
