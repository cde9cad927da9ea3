//! Communication between members: messages, RPCs, discovery and joining, and the traits that the
//! journal and the transport must implement.

pub(crate) mod census;
pub mod connect;
pub mod discovery;
pub mod groups;
pub(crate) mod join;
pub(crate) mod leased_groups;
pub(crate) mod peer_filter;
pub(crate) mod queries;
pub(crate) mod rpc;
pub(crate) mod wire;
