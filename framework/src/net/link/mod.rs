//! Links between nodes: the transport of a real cluster.
//!
//! Each module uses only those listed above it:
//!
//! | Module | Contents |
//! |---|---|
//! | `rejection` | reasons for rejecting a connection, with counters and logging |
//! | `peer_identity` | the identity in a certificate: a node or a client |
//! | `fingerprint`, `validity` | a certificate's fingerprint and its validity period |
//! | `tls` | mutual TLS 1.3 |
//! | `policy` | the settings that can change: certificates, denied peers and the limit on clients |
//! | `renewal` | the proof that a connected peer holds a new certificate |
//! | `config` | link configuration |
//! | [`dev`] | certificates for development |
//! | `wire`, `control_frame` | wire formats: handshake messages and the records that follow |
//! | `connection` | TLS or plain connections, and closing one that other tasks use |
//! | `handshake` | peer authentication and replay protection |
//! | `traffic` | counters of the bytes exchanged with each peer |
//! | `credit` | credit-based flow control |
//! | `phi`, `heartbeat` | the phi accrual failure detector, and heartbeat monitoring |
//! | `receivers` | the receiver registered for each channel |
//! | `early` | buffering of data that arrives before a link is announced |
//! | `peer` | one link, with its outgoing queues and incoming frames |
//! | `fixtures` | values that the unit tests and the fuzz targets share |
//! | `hub` | notifications of sessions starting and ending |
//! | `core` | the link table, and the choice between duplicate links |
//! | `gateway` | the only actor that peers can send to |
//! | `stream` | the session's connection, adapted for ractor_cluster |
//! | `lane_codec` | writing and parsing the records of a lane, with optional compression |
//! | `lane` | a dedicated connection for Data or Bulk frames |
//! | `review` | renewing certificates on a link, and closing it if its peer is no longer trusted |
//! | `forming` | link establishment, from first connection to announcement; heartbeats |
//! | `supervisor` | the supervisor of a link's session |
//! | `listener`, `dialer` | accepting and dialing connections |
//! | `reload` | loading certificates, and changing the policy |
//! | `check` | checking the TLS files without starting links |
//!
//! A link is one session with one peer, over three connections that the same side dials:
//!
//! ```text
//!  Control ─► control frames ─► ractor_cluster session: gateway to gateway ─┐
//!  Data    ─► records        ─► a dedicated connection                    ──┼─► mutual TLS 1.3, TCP
//!  Bulk    ─► records        ─► a dedicated connection                    ──┘
//! ```
//!
//! A link is announced once all three connections are established. It ends when one of them breaks,
//! or when the peer is silent for improbably long given its past heartbeats, and at the latest
//! after [`silence_ms`](LinkConfig::silence_ms).
//!
//! Teardown always follows the same sequence: the session's connection is closed, the session's
//! actors stop, the [supervisor](Links::monitor) of the peer's gateway is notified, and then
//! receivers get `Down`.
//!
//! # Examples
//!
//! ```
//! # #[tokio::main(flavor = "multi_thread", worker_threads = 2)]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! use duractor::link::{LinkConfig, Links, Membership, Security, dev::DevCa};
//! use duractor_journal::{Member, Transport};
//! use futures_util::StreamExt;
//!
//! let ca = DevCa::create(dir.path(), "shop")?;
//! let config = |node| -> Result<LinkConfig, Box<dyn std::error::Error>> {
//!     let files = Security::Tls(ca.node(node)?);
//!     Ok(LinkConfig::new(Member::new(node, 1), "shop", "127.0.0.1:0".parse()?, files))
//! };
//! let one = Links::start(config(1)?).await?;
//! let two = Links::start(config(2)?).await?;
//! let mut membership = one.membership();
//! one.reach(&two.address().to_string());
//! let peer = two.me();
//! assert_eq!(membership.next().await, Some(Membership::PeerUp { peer }));
//! one.shutdown().await;
//! two.shutdown().await;
//! # Ok(())
//! # }
//! ```

use std::{net::SocketAddr, sync::Arc};

use bytes::Bytes;
use duractor_journal::{
    Member, Timestamp, Transport,
    transport::{Channel, Priority, ProtocolVersion, Receiver, SendError},
    wait::Boxed,
};
use ractor::{Actor, ActorCell};
use tokio::{net::TcpListener, task::AbortHandle};

mod check;
mod config;
mod connection;
mod control_frame;
mod core;
mod credit;
pub mod dev;
mod dialer;
mod early;
mod fingerprint;
#[cfg(any(test, feature = "fuzzing"))]
mod fixtures;
mod forming;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzzing;
mod gateway;
mod handshake;
mod heartbeat;
mod hub;
mod lane;
mod lane_codec;
mod listener;
mod peer;
mod peer_identity;
mod phi;
mod policy;
mod receivers;
mod rejection;
mod reload;
mod renewal;
mod review;
mod stream;
mod supervisor;
mod tls;
mod traffic;
mod validity;
mod wire;

pub use config::{LinkConfig, LinkError, Security};
pub use hub::{Membership, MembershipEvents};
pub use peer_identity::FIRST_CLIENT;
pub(crate) use peer_identity::{
    Certified, JOINING_INCARNATION, Principal, is_client, random_client_id,
};
pub(crate) use policy::DenyList;
pub use rejection::{ConnectionRejectReason, RejectionCounts};
pub use tls::{TlsError, TlsFiles};
pub use traffic::{LinkTraffic, TrafficPeer};
pub(crate) use validity::expiry_problems;
pub use validity::{Certificates, Validity};

pub(crate) use wire::UPGRADE_PROCEDURE;

use self::{
    core::LinkContext,
    gateway::Gateway,
    policy::{GRACE, Policy},
};
use super::host::{Resolver, system_resolver};
use crate::support::task::spawn;

/// A node's links to other nodes: the [`Transport`] of a real cluster.
///
/// Call [`shutdown`](Self::shutdown) when done. Dropping this value does not stop the links.
pub struct Links {
    core: Arc<LinkContext>,
    address: SocketAddr,
    /// `None` for a client.
    accept_task: Option<AbortHandle>,
}

impl Links {
    /// Loads the certificates and starts accepting connections. A client does not listen. No peer
    /// is dialed until [`Transport::reach`] is called.
    ///
    /// # Errors
    ///
    /// - [`LinkError::Config`] if a setting is out of range.
    /// - [`LinkError::InsecureNotLoopback`] if insecure links would listen on a non-loopback
    ///   address.
    /// - [`LinkError::Tls`] if the certificates or key are unusable.
    /// - [`LinkError::Listen`] if the address cannot be bound.
    /// - [`LinkError::Actor`] if an actor fails to start.
    ///
    /// Nothing is left running after an error.
    pub async fn start(config: LinkConfig) -> Result<Arc<Self>, LinkError> {
        Self::start_with(config, DenyList::default(), false).await
    }

    /// Starts links that reject the given peers from the first connection on, and that compress
    /// their lanes if `compress` is set.
    #[inline(never)]
    pub(crate) fn start_with(
        config: LinkConfig,
        deny: DenyList,
        compress: bool,
    ) -> Boxed<'static, Result<Arc<Self>, LinkError>> {
        Boxed::new(Self::start_inner(config, deny, compress, system_resolver()))
    }

    async fn start_inner(
        config: LinkConfig,
        deny: DenyList,
        compress: bool,
        resolver: Resolver,
    ) -> Result<Arc<Self>, LinkError> {
        config.check()?;
        let tls = match &config.security {
            Security::Insecure => None,
            Security::Tls(files) => Some(reload::load(&config, files.clone(), None).await?),
        };
        let listener = match is_client(config.me) {
            true => None,
            false => Some(listen_at(config.listen).await?),
        };
        let secure = tls.is_some();
        let max_clients = config.max_clients;
        let policy = Policy { tls, deny: Arc::new(deny), max_clients, compress, grace: GRACE };
        let core = LinkContext::new(config, policy, resolver);
        let weak = Arc::downgrade(&core);
        let overseer =
            supervisor::spawn_root_supervisor(weak.clone()).await.map_err(actor_error)?;
        let (gateway, _) = Actor::spawn_linked(None, Gateway, weak, overseer.clone())
            .await
            .map_err(actor_error)?;
        // Both are set only here.
        let _ = core.gateway.set(gateway);
        let _ = core.root_supervisor.set(overseer);
        let (accept_task, address) = match listener {
            Some((listener, address)) => {
                let accept_task = spawn(Box::pin(listener::run(core.clone(), listener)));
                (Some(accept_task.abort_handle()), address)
            }
            None => (None, SocketAddr::from(([0, 0, 0, 0], 0))),
        };
        let me = core.config.me;
        tracing::info!(%me, %address, secure, "links are up");
        Ok(Arc::new(Self { core, address, accept_task }))
    }

    /// Returns the address on which this node listens, or `0.0.0.0:0` for a client.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the number of rejected connections, by reason.
    #[must_use]
    pub fn rejections(&self) -> RejectionCounts {
        self.core.book.counts()
    }

    /// Returns why the latest attempt to dial an address failed, or `None` if it succeeded or the
    /// address is not being dialed.
    #[must_use]
    pub fn unreached(&self, address: &str) -> Option<String> {
        self.core.book.unreached(address)
    }

    /// Returns whether an address has not been dialed yet because the first lookup of its host name
    /// is still in progress.
    #[must_use]
    pub fn is_resolving(&self, address: &str) -> bool {
        self.core.is_resolving(address)
    }

    /// Records that the process behind a session belongs to another cluster.
    pub(crate) fn mark_foreign(&self, peer: Member, session: u64) {
        self.core.mark_foreign(peer, session);
    }

    /// Returns the earliest expiry time of the certificates in this node's certificate file, or
    /// `None` for insecure links.
    #[must_use]
    pub fn valid_until(&self) -> Option<Timestamp> {
        self.core.policy.get().tls?.valid_until
    }

    /// Returns a stream of peers connecting, disconnecting and reconnecting. It starts with the
    /// peers that are currently up.
    #[must_use]
    pub fn membership(&self) -> MembershipEvents {
        self.core.hub.follow(|| self.core.links())
    }

    /// Lets an actor supervise a peer, and returns the peer's gateway, or `None` if there is
    /// currently no link to the peer. When the link is lost, the supervisor receives
    /// [`ActorTerminated`](ractor::SupervisionEvent::ActorTerminated) (or `ActorFailed`) for that
    /// gateway.
    ///
    /// This applies to one session. Call it again when the peer reconnects.
    #[must_use]
    pub fn monitor(&self, peer: Member, supervisor: &ActorCell) -> Option<ActorCell> {
        let link = self.core.link(peer).filter(|link| link.is_up())?;
        let gateway = link.remote_gateway()?;
        supervisor.monitor(gateway.clone());
        // A gateway that stopped before it was monitored sends no event.
        link.is_up().then_some(gateway)
    }

    /// Closes all links, notifies the receivers, and stops accepting connections. Frames in flight
    /// may be lost.
    pub async fn shutdown(&self) {
        if let Some(accept_task) = &self.accept_task {
            accept_task.abort();
        }
        self.core.close();
        if let Some(overseer) = self.core.root_supervisor.get() {
            let _ = overseer.stop_and_wait(None, None).await;
        }
        // An aborted task keeps its listener until it next runs, and a joining node binds the same
        // address again at once.
        while self.accept_task.as_ref().is_some_and(|task| !task.is_finished()) {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
    }
}

async fn listen_at(listen: SocketAddr) -> Result<(TcpListener, SocketAddr), LinkError> {
    let listen_error = |error| LinkError::Listen { listen, error };
    let listener = TcpListener::bind(listen).await.map_err(listen_error)?;
    let address = listener.local_addr().map_err(listen_error)?;
    Ok((listener, address))
}

fn actor_error(error: ractor::SpawnErr) -> LinkError {
    LinkError::Actor { reason: duractor_journal::spawn::spawn_failure(&error) }
}

impl Transport for Links {
    fn me(&self) -> Member {
        self.core.config.me
    }

    fn max_frame_bytes(&self) -> usize {
        self.core.config.max_frame_bytes
    }

    /// Sends a frame. Control frames are limited to
    /// [`control_window_bytes`](LinkConfig::control_window_bytes).
    fn send(
        &self,
        to: Member,
        channel: Channel,
        class: Priority,
        frame: Bytes,
    ) -> Result<(), SendError> {
        let limit = match class {
            Priority::Control => self.core.config.control_window_bytes - 64,
            Priority::Data | Priority::Bulk => self.core.config.max_frame_bytes,
        };
        if frame.len() > limit {
            return Err(SendError::TooLarge { bytes: frame.len(), limit });
        }
        let link = self.core.link(to).filter(|link| link.is_up());
        link.ok_or(SendError::NotConnected)?.send(channel, class, frame)
    }

    /// Registers a channel's receiver. Must not be called by a receiver while it handles an event.
    fn listen(&self, channel: Channel, receiver: Arc<dyn Receiver>) {
        self.core.hub.listen(channel, receiver, || self.core.links());
    }

    fn reach(&self, address: &str) {
        let core = self.core.clone();
        let address = address.to_owned();
        self.core.add_dial(&address.clone(), || {
            spawn(Box::pin(dialer::keep(core, address))).abort_handle()
        });
    }

    /// Stops dialing an address. A link that the peer dialed stays open.
    fn forget(&self, address: &str) {
        self.core.drop_dial(address);
        self.core.book.dialled(address, None);
    }

    /// Returns the connected peers, which do not include clients.
    fn peers(&self) -> Vec<Member> {
        let links = self.core.links();
        let up = links.iter().filter(|link| link.is_up() && !is_client(link.peer));
        up.map(|link| link.peer).collect()
    }

    fn version(&self, peer: Member) -> ProtocolVersion {
        self.core.link(peer).map_or(ProtocolVersion::OLDEST, |link| link.version)
    }

    fn phi(&self, peer: Member) -> Option<f64> {
        self.core.link(peer).filter(|link| link.is_up())?.heartbeat.phi()
    }
}
