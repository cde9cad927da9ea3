//! The dialer, which maintains a link to an address.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use duractor_journal::{Member, transport::Priority};
use futures_util::future::try_join;
use parking_lot::Mutex;
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};

use super::{
    connection::{Wire, secure},
    core::{LinkContext, SetupGuard},
    forming::attach,
    handshake::{Decide, PeerInfo, dial},
    peer::Link,
    rejection::{ConnectionRejectReason as Reason, Rejection},
    supervisor,
    wire::{Purpose, Token},
};
use crate::{net::host::Host, support::task::Backoff};

/// The reason why a dial failed.
#[derive(Debug, thiserror::Error)]
enum DialError {
    /// Nothing is listening at the address. This is normal while a peer is down.
    #[error("{0}")]
    Unreachable(String),
    #[error(transparent)]
    Rejected(#[from] Rejection),
}

/// Dials an address whenever there is no link to the node at that address. Aborting the task closes
/// the link that it dialed.
pub(crate) async fn keep(core: Arc<LinkContext>, address: String) {
    let first = Backoff::from_millis(core.config.backoff_min_ms, core.config.backoff_max_ms);
    let mut backoff = first.clone();
    let mut host = Host::new(&address, core.resolver.clone());
    let mut last_peer: Option<SeenPeer> = None;
    let mut failures = 0_u64;
    let mut dialled_self = false;
    loop {
        if let Some(link) = last_peer.and_then(|seen| core.link(seen.peer)) {
            follow(&link, &mut host, &mut last_peer).await;
            failures = 0;
            backoff = first.clone();
        } else {
            let found = host.addresses().await;
            core.end_resolving(&address);
            let dialled = match found {
                Ok(found) => session(&core, &found, &mut last_peer).await,
                Err(error) => Err(DialError::Unreachable(error)),
            };
            core.book.dialled(&address, dialled.as_ref().err().map(ToString::to_string));
            match dialled {
                Ok(dialled) => {
                    follow(&dialled.0, &mut host, &mut last_peer).await;
                    failures = 0;
                    backoff = first.clone();
                }
                Err(DialError::Unreachable(error)) if failures == 0 => {
                    tracing::warn!(
                        address,
                        error,
                        "peer address is unreachable; will keep retrying"
                    );
                    failures += 1;
                }
                Err(DialError::Unreachable(error)) => {
                    tracing::debug!(address, error, failures, "peer address is still unreachable");
                    failures += 1;
                }
                Err(DialError::Rejected(rejection)) => {
                    core.book.note(&rejection, &format_args!("dialed {address}"));
                    if rejection.is_myself() {
                        if !std::mem::replace(&mut dialled_self, true) {
                            tracing::info!(
                                address,
                                "peer address resolves to this node; will retry later"
                            );
                        }
                        // A name shared by several nodes may resolve to another one on a later
                        // attempt.
                        backoff.delay = backoff.max;
                    }
                }
            }
        }
        // Back off after a session ends too, because an immediate redial would reach a peer that is
        // still shutting down.
        // Each delay is drawn from the upper half of the current limit.
        let most = backoff.advance().as_millis() as u64;
        let drawn = core.config.env.entropy.next_u64() % (most - most / 2 + 1);
        sleep(Duration::from_millis(most / 2 + drawn)).await;
    }
}

/// The member last seen at a dialed address, and the socket address at which it responded.
#[derive(Clone, Copy)]
struct SeenPeer {
    peer: Member,
    at: SocketAddr,
}

/// Waits until a link ends, or until its peer turns out to have been found at an outdated address
/// of the host. That peer is then forgotten, so that the host is dialed again.
async fn follow(link: &Link, host: &mut Host, last_peer: &mut Option<SeenPeer>) {
    let Some(SeenPeer { at, .. }) = *last_peer else { return link.ended().await };
    tokio::select! {
        biased;
        () = link.ended() => {}
        () = host.moved_from(at) => *last_peer = None,
    }
}

/// A guard that closes a dialed link when the dialer stops.
struct Dialled(Arc<Link>);

impl Drop for Dialled {
    fn drop(&mut self) {
        self.0.close("the address is no longer dialed");
    }
}

/// Dials a session and its lanes.
async fn session(
    core: &Arc<LinkContext>,
    addresses: &[SocketAddr],
    last_peer: &mut Option<SeenPeer>,
) -> Result<Dialled, DialError> {
    let (stream, resolved) = connect(core, addresses).await.map_err(DialError::Unreachable)?;
    let limit = Duration::from_millis(core.config.handshake_ms);
    let timed_out =
        |_| Rejection::new(Reason::Deadline, format!("more than {} ms", limit.as_millis()));
    let guard = SetupGuard::new(core);
    let seen = Mutex::new(*last_peer);
    let decide = |met: &PeerInfo| {
        *seen.lock() = Some(SeenPeer { peer: met.peer, at: resolved });
        let (link, lost) = core.begin_dialled(met)?;
        guard.set(&link);
        Ok((link, lost))
    };
    let handshake = handshake(core, stream, Purpose::Session, &decide);
    let met = timeout(limit, handshake).await.map_err(timed_out).flatten();
    *last_peer = *seen.lock();
    let (wire, _, link) = met?;
    supervisor::start(core, &link, wire);

    let bulk = join(core, resolved, &link, Priority::Bulk);
    let data = join(core, resolved, &link, Priority::Data);
    timeout(limit, try_join(bulk, data)).await.map_err(timed_out).flatten()?;
    guard.keep();
    Ok(Dialled(link))
}

/// Dials one lane of a session.
async fn join(
    core: &Arc<LinkContext>,
    address: SocketAddr,
    link: &Arc<Link>,
    class: Priority,
) -> Result<(), Rejection> {
    let stream =
        TcpStream::connect(address).await.map_err(|error| Rejection::new(Reason::Closed, error))?;
    let purpose = match class {
        Priority::Bulk => Purpose::Bulk(link.token),
        Priority::Data | Priority::Control => Purpose::Data(link.token),
    };
    let decide = |met: &PeerInfo| {
        if (met.peer, met.boot) == (link.peer, link.boot) {
            return Ok(((), Vec::new()));
        }
        Err(Rejection::new(Reason::Node, format!("{} has replaced {}", met.peer, link.peer)))
    };
    let (wire, _, ()) = handshake(core, stream, purpose, &decide).await?;
    attach(core, link, class, wire);
    Ok(())
}

/// Secures a dialed connection, and authenticates its peer.
async fn handshake<T>(
    core: &LinkContext,
    stream: TcpStream,
    purpose: Purpose,
    decide: &Decide<'_, (T, Vec<Token>)>,
) -> Result<(Wire, PeerInfo, T), Rejection> {
    let secured = secure(stream, core.policy.get().tls, core.config.silence_ms, true).await?;
    dial(secured, &core.speaker(), purpose, &*core.config.env.entropy, decide).await
}

/// Connects to the first address that accepts.
async fn connect(
    core: &LinkContext,
    addresses: &[SocketAddr],
) -> Result<(TcpStream, SocketAddr), String> {
    let limit = Duration::from_millis(core.config.connect_ms);
    let mut last = String::new();
    for &resolved in addresses {
        if !core.may_dial(resolved.ip()) {
            last = "insecure links can dial only loopback addresses".to_owned();
            continue;
        }
        match timeout(limit, TcpStream::connect(resolved)).await {
            Ok(Ok(stream)) => return Ok((stream, resolved)),
            Ok(Err(error)) => last = error.to_string(),
            Err(_) => last = format!("no response within {} ms", limit.as_millis()),
        }
    }
    Err(last)
}

#[cfg(test)]
mod tests {
    use duractor_journal::Transport;
    use futures_util::StreamExt;
    use tokio::sync::{Mutex, mpsc};

    use super::*;
    use crate::net::{
        host::Resolver,
        link::{Links, Membership, MembershipEvents, Security, fixtures::config},
    };

    const NAME: &str = "peer.test:1";

    /// Starts a node. Each of its lookups waits for an address from the returned channel.
    async fn start(node: u32) -> (Arc<Links>, mpsc::UnboundedSender<SocketAddr>) {
        let (sender, results) = mpsc::unbounded_channel();
        let results = Arc::new(Mutex::new(results));
        let resolver: Resolver = Arc::new(move |_| {
            let results = results.clone();
            Box::pin(async move { Ok(Vec::from_iter(results.lock().await.recv().await)) })
        });
        let mut config = config(node, Security::Insecure);
        (config.heartbeat_ms, config.silence_ms) = (20_000, 60_000);
        (Links::start_inner(config, Default::default(), false, resolver).await.unwrap(), sender)
    }

    async fn expect(events: &mut MembershipEvents, wanted: Membership) {
        let seen = async { while events.next().await.unwrap() != wanted {} };
        assert!(timeout(Duration::from_secs(30), seen).await.is_ok(), "no {wanted:?}");
    }

    /// The last known address is dialed while the name server is down.
    #[tokio::test]
    async fn link_returns_without_name_server_and_follows_a_moved_name() {
        let ((one, names), (two, _), (three, _)) = (start(1).await, start(2).await, start(3).await);
        let mut events = one.membership();
        one.reach(NAME);
        assert!(one.is_resolving(NAME));
        names.send(two.address()).unwrap();
        expect(&mut events, Membership::PeerUp { peer: two.me() }).await;
        assert!(!one.is_resolving(NAME));

        one.core.link(two.me()).unwrap().close("broken by the test");
        expect(&mut events, Membership::PeerBack { peer: two.me() }).await;

        // The lookup finally finishes, and the remembered address turns out to be another node's.
        names.send(three.address()).unwrap();
        expect(&mut events, Membership::PeerUp { peer: three.me() }).await;
        for links in [one, two, three] {
            links.shutdown().await;
        }
    }
}
