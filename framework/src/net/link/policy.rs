//! The settings that can change while links are up: certificates, denied peers and the limit on
//! clients.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use duractor_journal::{Member, NodeId};
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use tokio::sync::Notify;

use super::{fingerprint::equivalents, rejection::Rejection, tls::Tls};

/// How long a link outlives the CA of its peer's certificate. New files do not reach all nodes at
/// once: Kubernetes can take a minute and a half to update a mounted secret.
pub(crate) const GRACE: Duration = Duration::from_secs(120);

/// Peers that are rejected although a trusted CA has signed their certificates.
#[derive(Debug, Clone, Default)]
pub(crate) struct DenyList {
    pub(crate) nodes: BTreeSet<NodeId>,
    /// SHA-256 fingerprints, in lower-case hexadecimal.
    pub(crate) certificates: BTreeSet<String>,
}

impl DenyList {
    /// Rejects a peer if its number or any certificate of its chain is listed.
    pub(crate) fn check(
        &self,
        peer: Member,
        chain: &[CertificateDer<'_>],
    ) -> Result<(), Rejection> {
        if self.nodes.contains(&peer.node) {
            return Err(Rejection::denied(format_args!("nodes lists node {}", peer.node)));
        }
        if self.certificates.is_empty() {
            return Ok(());
        }
        match chain.iter().flat_map(equivalents).find(|one| self.certificates.contains(one)) {
            Some(listed) => Err(Rejection::denied(format_args!("certificates lists {listed}"))),
            None => Ok(()),
        }
    }
}

/// The rules for accepting and keeping peers.
#[derive(Clone)]
pub(crate) struct Policy {
    /// `None` if links are insecure.
    pub(crate) tls: Option<Arc<Tls>>,
    pub(crate) deny: Arc<DenyList>,
    pub(crate) max_clients: usize,
    /// Whether new links compress what they send, if the peer can decompress it.
    pub(crate) compress: bool,
    /// [`GRACE`], except in tests.
    pub(crate) grace: Duration,
}

/// The policy in effect.
pub(crate) struct CurrentPolicy {
    policy: Mutex<Policy>,
    pub(crate) changed: Notify,
}

impl CurrentPolicy {
    pub(crate) fn new(policy: Policy) -> Arc<Self> {
        Arc::new(Self { policy: Mutex::new(policy), changed: Notify::new() })
    }

    pub(crate) fn get(&self) -> Policy {
        self.policy.lock().clone()
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut Policy)) {
        change(&mut self.policy.lock());
        self.changed.notify_waiters();
    }
}
