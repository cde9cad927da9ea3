//! Layer 4: connections between nodes, TLS and message framing.

pub(crate) mod framing;
pub mod link;
#[cfg(test)]
pub(crate) mod mock_transport;
pub(crate) mod pending_requests;
