//! The listener, which accepts connections and limits the number of unauthenticated ones.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use duractor_journal::transport::Priority;
use parking_lot::Mutex;
use tokio::{
    net::{TcpListener, TcpStream},
    task::AbortHandle,
};

use super::{
    connection::{Wire, secure},
    core::{LinkContext, SetupGuard},
    forming::attach,
    handshake::accept,
    peer::Link,
    rejection::{ConnectionRejectReason as Reason, Rejection},
    supervisor,
    wire::Purpose,
};
use crate::support::task::spawn;

/// Accepts connections until the task is aborted. Never blocks on a single connection.
pub(crate) async fn run(core: Arc<LinkContext>, listener: TcpListener) {
    let pending = Arc::new(PendingHandshakes::default());
    let _all = AbortAll(pending.clone());
    loop {
        match listener.accept().await {
            Ok((stream, address)) => start_handshake(&core, &pending, stream, address),
            Err(error) => {
                // The process has most likely run out of file descriptors, so wait for some to be
                // freed.
                core.book.note(&Rejection::new(Reason::Closed, error), &"the listener");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }
}

fn start_handshake(
    core: &Arc<LinkContext>,
    pending: &Arc<PendingHandshakes>,
    stream: TcpStream,
    address: SocketAddr,
) {
    let ip = address.ip().to_canonical();
    let (limit, per_address) = (core.config.max_strangers, core.config.max_strangers_per_address);
    for (evicted, task) in pending.evict_oldest(ip, limit, per_address) {
        task.abort();
        core.book.note(&Rejection::new(Reason::Crowded, "the oldest one was closed"), &evicted);
    }
    let number = pending.number();
    let (core, registry) = (core.clone(), pending.clone());
    // Hold the lock, so that the task cannot deregister before it is registered.
    let mut waiting = pending.waiting.lock();
    let task = spawn(Box::pin(async move {
        let registration = Registration { pending: registry, number };
        let deadline = Duration::from_millis(core.config.handshake_ms);
        let met = tokio::time::timeout(deadline, authenticate(&core, stream)).await;
        drop(registration);
        match met {
            Ok(Ok((wire, link, Purpose::Session))) => supervisor::start(&core, &link, wire),
            Ok(Ok((wire, link, Purpose::Data(_)))) => attach(&core, &link, Priority::Data, wire),
            Ok(Ok((wire, link, Purpose::Bulk(_)))) => attach(&core, &link, Priority::Bulk, wire),
            Ok(Err(rejection)) => core.book.note(&rejection, &address),
            Err(_) => {
                let detail = format!("more than {} ms", core.config.handshake_ms);
                core.book.note(&Rejection::new(Reason::Deadline, detail), &address);
            }
        }
    }));
    waiting.entries.insert(number, (address, task.abort_handle()));
}

/// Authenticates a connection, and returns it with its link and its purpose.
async fn authenticate(
    core: &Arc<LinkContext>,
    stream: TcpStream,
) -> Result<(Wire, Arc<Link>, Purpose), Rejection> {
    let secured = secure(stream, core.policy.get().tls, core.config.silence_ms, false).await?;
    let guard = SetupGuard::new(core);
    let (wire, met, link) =
        accept(secured, &core.speaker(), &*core.config.env.entropy, &|met| match met.purpose {
            Purpose::Session => {
                let link = core.begin(met, false)?;
                guard.set(&link);
                Ok(link)
            }
            Purpose::Data(_) | Purpose::Bulk(_) => core.lane_of(met),
        })
        .await?;
    guard.keep();
    Ok((wire, link, met.purpose))
}

/// The unauthenticated connections, in arrival order.
#[derive(Default)]
struct PendingHandshakes {
    waiting: Mutex<Waiting>,
}

#[derive(Default)]
struct Waiting {
    next: u64,
    entries: BTreeMap<u64, (SocketAddr, AbortHandle)>,
}

impl PendingHandshakes {
    fn number(&self) -> u64 {
        let mut waiting = self.waiting.lock();
        waiting.next += 1;
        waiting.next
    }

    /// Removes and returns the connections that must be closed to admit another: the oldest from
    /// the same address if that address is at its limit, and the oldest overall if the total limit
    /// is reached. The new connection is never rejected, so idle connections cannot lock others
    /// out.
    fn evict_oldest(
        &self,
        ip: IpAddr,
        limit: usize,
        per_address: usize,
    ) -> Vec<(SocketAddr, AbortHandle)> {
        let mut waiting = self.waiting.lock();
        let entries = &mut waiting.entries;
        let same: Vec<u64> = entries
            .iter()
            .filter(|(_, (address, _))| address.ip().to_canonical() == ip)
            .map(|(number, _)| *number)
            .collect();
        let mut to_close = Vec::new();
        let surplus = (same.len() + 1).saturating_sub(per_address);
        to_close.extend(same.iter().take(surplus).filter_map(|number| entries.remove(number)));
        while entries.len() + 1 > limit
            && let Some((_, oldest)) = entries.pop_first()
        {
            to_close.push(oldest);
        }
        to_close
    }
}

struct Registration {
    pending: Arc<PendingHandshakes>,
    number: u64,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.pending.waiting.lock().entries.remove(&self.number);
    }
}

struct AbortAll(Arc<PendingHandshakes>);

impl Drop for AbortAll {
    fn drop(&mut self) {
        let entries = std::mem::take(&mut self.0.waiting.lock().entries);
        for (_, task) in entries.into_values() {
            task.abort();
        }
    }
}
