//! Counters of the bytes exchanged with each peer.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use duractor_journal::{Member, NodeId};
use parking_lot::Mutex;

use super::peer_identity::is_client;

/// The other side of some links.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum TrafficPeer {
    /// A node, in any incarnation.
    Node(NodeId),
    /// All clients together.
    Clients,
}

impl fmt::Display for TrafficPeer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => node.fmt(f),
            Self::Clients => f.write_str("clients"),
        }
    }
}

/// The bytes exchanged with a peer since this node started, after compression and without the
/// overhead of TLS and TCP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct LinkTraffic {
    /// The peer.
    pub peer: TrafficPeer,
    /// The bytes sent to it.
    pub sent_bytes: u64,
    /// The bytes received from it.
    pub received_bytes: u64,
}

/// The counters that all links to one peer share.
#[derive(Default)]
pub(crate) struct Counters {
    sent: AtomicU64,
    received: AtomicU64,
}

impl Counters {
    pub(crate) fn sent(&self, bytes: usize) {
        self.sent.fetch_add(bytes as u64, Relaxed);
    }

    pub(crate) fn received(&self, bytes: usize) {
        self.received.fetch_add(bytes as u64, Relaxed);
    }
}

/// The counters of all peers.
#[derive(Default)]
pub(crate) struct TrafficTable(Mutex<BTreeMap<TrafficPeer, Arc<Counters>>>);

impl TrafficTable {
    pub(crate) fn of(&self, peer: Member) -> Arc<Counters> {
        let peer =
            if is_client(peer) { TrafficPeer::Clients } else { TrafficPeer::Node(peer.node) };
        self.0.lock().entry(peer).or_default().clone()
    }

    pub(crate) fn totals(&self) -> Vec<LinkTraffic> {
        let total = |(peer, counters): (&TrafficPeer, &Arc<Counters>)| LinkTraffic {
            peer: *peer,
            sent_bytes: counters.sent.load(Relaxed),
            received_bytes: counters.received.load(Relaxed),
        };
        self.0.lock().iter().map(total).collect()
    }
}
