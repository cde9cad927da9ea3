//! The dialer, which maintains a link to an address.

use std::{
    fmt,
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use duractor_journal::{Member, transport::Priority};
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};

use super::{
    connection::{Wire, secure},
    core::{LinkContext, SetupGuard},
    forming::attach,
    handshake::{PeerInfo, dial},
    peer::Link,
    rejection::{ConnectionRejectReason, Rejection},
    supervisor,
    wire::Purpose,
};

/// The reason why a dial failed.
enum DialError {
    /// Nothing is listening at the address. This is normal while a peer is down.
    Unreachable(String),
    Rejected(Rejection),
}

impl fmt::Display for DialError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable(error) => f.write_str(error),
            Self::Rejected(rejection) => fmt::Display::fmt(rejection, f),
        }
    }
}

impl From<Rejection> for DialError {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

/// Dials an address whenever there is no link to the node at that address. Aborting the task closes
/// the link that it dialed.
pub(crate) async fn keep(core: Arc<LinkContext>, address: String) {
    let mut backoff = Backoff::new(&core);
    // The member last seen at this address.
    let mut last_peer: Option<Member> = None;
    let mut failures = 0_u64;
    let mut dialled_self = false;
    loop {
        if let Some(link) = last_peer.and_then(|peer| core.link(peer)) {
            link.ended().await;
            failures = 0;
            backoff = Backoff::new(&core);
        } else {
            let dialled = session(&core, &address, &mut last_peer).await;
            core.book.dialled(&address, dialled.as_ref().err().map(ToString::to_string));
            match dialled {
                Ok(dialled) => {
                    dialled.0.ended().await;
                    failures = 0;
                    backoff = Backoff::new(&core);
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
                        backoff.next_ms = core.config.backoff_max_ms;
                    }
                }
            }
        }
        // Back off after a session ends too, because an immediate redial would reach a peer that is
        // still shutting down.
        sleep(backoff.next()).await;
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
    address: &str,
    last_peer: &mut Option<Member>,
) -> Result<Dialled, DialError> {
    let (stream, resolved) = connect(core, address).await.map_err(DialError::Unreachable)?;
    let limit = Duration::from_millis(core.config.handshake_ms);
    let timed_out = |_| {
        Rejection::new(
            ConnectionRejectReason::Deadline,
            format!("more than {} ms", limit.as_millis()),
        )
    };
    let guard = SetupGuard::new(core);
    let seen = Mutex::new(*last_peer);
    let decide = |met: &PeerInfo| {
        *seen.lock().unwrap_or_else(PoisonError::into_inner) = Some(met.peer);
        let (link, lost) = core.begin_dialled(met)?;
        guard.set(&link);
        Ok((link, lost))
    };
    let handshake = async {
        let secured = secure(stream, core.tls.as_ref(), core.config.silence_ms, true).await?;
        let entropy = &*core.config.env.entropy;
        dial(secured, &core.speaker(), Purpose::Session, entropy, &decide).await
    };
    let met = timeout(limit, handshake).await.map_err(timed_out).flatten();
    *last_peer = *seen.lock().unwrap_or_else(PoisonError::into_inner);
    let (wire, _, link) = met?;
    supervisor::start(core, &link, wire);

    let bulk = join(core, resolved, &link, Priority::Bulk);
    let data = join(core, resolved, &link, Priority::Data);
    let lanes = async { futures_util::future::try_join(bulk, data).await };
    timeout(limit, lanes).await.map_err(timed_out).flatten()?;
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
    let stream = TcpStream::connect(address)
        .await
        .map_err(|error| Rejection::new(ConnectionRejectReason::Closed, error))?;
    let secured = secure(stream, core.tls.as_ref(), core.config.silence_ms, true).await?;
    let purpose = match class {
        Priority::Bulk => Purpose::Bulk(link.token),
        Priority::Data | Priority::Control => Purpose::Data(link.token),
    };
    let decide = |met: &PeerInfo| {
        if (met.peer, met.boot) == (link.peer, link.boot) {
            return Ok(((), Vec::new()));
        }
        Err(Rejection::new(
            ConnectionRejectReason::Node,
            format!("{} has replaced {}", met.peer, link.peer),
        ))
    };
    let entropy = &*core.config.env.entropy;
    let (wire, _, ()): (Wire, _, _) =
        dial(secured, &core.speaker(), purpose, entropy, &decide).await?;
    attach(core, link, class, wire);
    Ok(())
}

async fn connect(core: &LinkContext, address: &str) -> Result<(TcpStream, SocketAddr), String> {
    let limit = Duration::from_millis(core.config.connect_ms);
    let timed_out = |_| format!("no response within {} ms", limit.as_millis());
    let found = timeout(limit, tokio::net::lookup_host(address)).await.map_err(timed_out)?;
    let mut last = "the host name resolves to no address".to_owned();
    for resolved in found.map_err(|error| error.to_string())? {
        if !core.may_dial(resolved.ip()) {
            last = "insecure links can dial only loopback addresses".to_owned();
            continue;
        }
        match timeout(limit, TcpStream::connect(resolved)).await.map_err(timed_out) {
            Ok(Ok(stream)) => return Ok((stream, resolved)),
            Ok(Err(error)) => last = error.to_string(),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Exponential backoff with jitter. Each delay is drawn from the upper half of the current limit.
struct Backoff<'c> {
    core: &'c LinkContext,
    next_ms: u64,
}

impl<'c> Backoff<'c> {
    fn new(core: &'c LinkContext) -> Self {
        Self { core, next_ms: core.config.backoff_min_ms }
    }

    fn next(&mut self) -> Duration {
        let most = self.next_ms;
        self.next_ms = (most * 2).min(self.core.config.backoff_max_ms);
        let least = most / 2;
        let drawn = self.core.config.env.entropy.next_u64() % (most - least + 1);
        Duration::from_millis(least + drawn)
    }
}
