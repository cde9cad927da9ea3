//! The dialer, which maintains a link to an address.

use std::{
    fmt,
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use duractor_journal::{Member, transport::Class};
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};

use super::{
    connection::{Wire, secure},
    core::{Begun, Core},
    forming::attach,
    handshake::{Met, dial},
    peer::Link,
    rejection::{Refusal, Refused},
    supervisor,
    wire::Purpose,
};

/// The reason why a dial failed.
enum Failed {
    /// Nothing is listening at the address. This is normal while a peer is down.
    Unreachable(String),
    Refused(Refused),
}

impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable(error) => f.write_str(error),
            Self::Refused(refused) => fmt::Display::fmt(refused, f),
        }
    }
}

impl From<Refused> for Failed {
    fn from(refused: Refused) -> Self {
        Self::Refused(refused)
    }
}

/// Dials an address whenever there is no link to the node at that address. Aborting the task closes
/// the link that it dialed.
pub(crate) async fn keep(core: Arc<Core>, address: String) {
    let mut backoff = Backoff::new(&core);
    // The member last seen at this address.
    let mut there: Option<Member> = None;
    let mut failures = 0_u64;
    let mut myself = false;
    loop {
        if let Some(link) = there.and_then(|peer| core.link(peer)) {
            link.ended().await;
            failures = 0;
            backoff = Backoff::new(&core);
        } else {
            let dialled = session(&core, &address, &mut there).await;
            core.book.dialled(&address, dialled.as_ref().err().map(ToString::to_string));
            match dialled {
                Ok(dialled) => {
                    dialled.0.ended().await;
                    failures = 0;
                    backoff = Backoff::new(&core);
                }
                Err(Failed::Unreachable(error)) if failures == 0 => {
                    tracing::warn!(
                        address,
                        error,
                        "peer address is unreachable; will keep retrying"
                    );
                    failures += 1;
                }
                Err(Failed::Unreachable(error)) => {
                    tracing::debug!(address, error, failures, "peer address is still unreachable");
                    failures += 1;
                }
                Err(Failed::Refused(refused)) => {
                    core.book.note(&refused, &format_args!("dialed {address}"));
                    if refused.is_myself() {
                        if !std::mem::replace(&mut myself, true) {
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
    core: &Arc<Core>,
    address: &str,
    there: &mut Option<Member>,
) -> Result<Dialled, Failed> {
    let (stream, resolved) = connect(core, address).await.map_err(Failed::Unreachable)?;
    let limit = Duration::from_millis(core.config.handshake_ms);
    let late = |_| Refused::new(Refusal::Deadline, format!("more than {} ms", limit.as_millis()));
    let begun = Begun::new(core);
    let seen = Mutex::new(*there);
    let decide = |met: &Met| {
        *seen.lock().unwrap_or_else(PoisonError::into_inner) = Some(met.peer);
        let (link, lost) = core.begin_dialled(met)?;
        begun.set(&link);
        Ok((link, lost))
    };
    let meeting = async {
        let secured = secure(stream, core.tls.as_ref(), core.config.silence_ms, true).await?;
        let entropy = &*core.config.env.entropy;
        dial(secured, &core.speaker(), Purpose::Session, entropy, &decide).await
    };
    let met = timeout(limit, meeting).await.map_err(late).flatten();
    *there = *seen.lock().unwrap_or_else(PoisonError::into_inner);
    let (wire, _, link) = met?;
    supervisor::start(core, &link, wire);

    let bulk = join(core, resolved, &link, Class::Bulk);
    let data = join(core, resolved, &link, Class::Data);
    let lanes = async { futures_util::future::try_join(bulk, data).await };
    timeout(limit, lanes).await.map_err(late).flatten()?;
    begun.keep();
    Ok(Dialled(link))
}

/// Dials one lane of a session.
async fn join(
    core: &Arc<Core>,
    address: SocketAddr,
    link: &Arc<Link>,
    class: Class,
) -> Result<(), Refused> {
    let stream =
        TcpStream::connect(address).await.map_err(|error| Refused::new(Refusal::Closed, error))?;
    let secured = secure(stream, core.tls.as_ref(), core.config.silence_ms, true).await?;
    let purpose = match class {
        Class::Bulk => Purpose::Bulk(link.token),
        Class::Data | Class::Control => Purpose::Data(link.token),
    };
    let decide = |met: &Met| {
        if (met.peer, met.boot) == (link.peer, link.boot) {
            return Ok(((), Vec::new()));
        }
        Err(Refused::new(Refusal::Node, format!("{} has replaced {}", met.peer, link.peer)))
    };
    let entropy = &*core.config.env.entropy;
    let (wire, _, ()): (Wire, _, _) =
        dial(secured, &core.speaker(), purpose, entropy, &decide).await?;
    attach(core, link, class, wire);
    Ok(())
}

async fn connect(core: &Core, address: &str) -> Result<(TcpStream, SocketAddr), String> {
    let limit = Duration::from_millis(core.config.connect_ms);
    let late = |_| format!("no response within {} ms", limit.as_millis());
    let found = timeout(limit, tokio::net::lookup_host(address)).await.map_err(late)?;
    let mut last = "the host name resolves to no address".to_owned();
    for resolved in found.map_err(|error| error.to_string())? {
        if !core.may_dial(resolved.ip()) {
            last = "insecure links can dial only loopback addresses".to_owned();
            continue;
        }
        match timeout(limit, TcpStream::connect(resolved)).await.map_err(late) {
            Ok(Ok(stream)) => return Ok((stream, resolved)),
            Ok(Err(error)) => last = error.to_string(),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Exponential backoff with jitter. Each delay is drawn from the upper half of the current limit.
struct Backoff<'c> {
    core: &'c Core,
    next_ms: u64,
}

impl<'c> Backoff<'c> {
    fn new(core: &'c Core) -> Self {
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
