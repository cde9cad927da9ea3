//! Values that the unit tests and the fuzz targets share.

use std::{net::SocketAddr, sync::Arc};

use duractor_journal::{Member, env::Entropy, transport::ProtocolVersion};

use super::{
    config::{LinkConfig, Security},
    handshake::PeerInfo,
    peer::Link,
    receivers::Receivers,
    wire::{Purpose, Token},
};

/// An entropy source that makes every nonce `[1; 16]`, so that a recorded handshake is valid.
pub(super) struct Ones;

impl Entropy for Ones {
    fn next_u64(&self) -> u64 {
        0x0101_0101_0101_0101
    }
}

/// Returns the configuration of a node of the cluster `shop` on loopback.
pub(super) fn config(node: u32, security: Security) -> LinkConfig {
    LinkConfig::new(Member::new(node, 1), "shop", SocketAddr::from(([127, 0, 0, 1], 0)), security)
}

/// Returns the result of an insecure handshake that starts a session.
pub(super) fn met(peer: u32, boot: u64, lost: Vec<Token>) -> PeerInfo {
    PeerInfo {
        peer: Member::new(peer, 1),
        boot,
        gateway: 0,
        version: ProtocolVersion::CURRENT,
        purpose: Purpose::Session,
        token: [0; 16],
        cookie: String::new(),
        lost,
        name: None,
        credentials: None,
    }
}

/// Returns a link that node 1 has accepted, and that is still forming.
pub(super) fn link(peer: u32, receivers: Arc<Receivers>) -> Arc<Link> {
    let config = config(1, Security::Insecure);
    Link::new(&met(peer, 7, Vec::new()), 1, false, &config, receivers, Arc::default())
}
