//! Layer 4: connections between nodes, name lookups, TLS and message framing.

pub(crate) mod framing;
pub(crate) mod host;
pub mod link;
pub(crate) mod lookup;
#[cfg(test)]
pub(crate) mod mock_transport;
pub(crate) mod pending_requests;
