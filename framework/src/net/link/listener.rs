//! The listener, which accepts connections and limits the number of unauthenticated ones.

use std::{
    collections::{BTreeMap, VecDeque},
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use duractor_journal::transport::Class;
use tokio::{
    net::{TcpListener, TcpStream},
    task::AbortHandle,
};

use super::{
    connection::{Wire, secure},
    core::{Begun, Core},
    forming::attach,
    handshake::accept,
    peer::Link,
    rejection::{Refusal, Refused},
    supervisor,
    wire::Purpose,
};

/// Accepts connections until the task is aborted. Never blocks on a single connection.
pub(crate) async fn run(core: Arc<Core>, listener: TcpListener) {
    let strangers = Arc::new(Strangers::default());
    let _all = AbortAll(strangers.clone());
    loop {
        match listener.accept().await {
            Ok((stream, address)) => welcome(&core, &strangers, stream, address),
            Err(error) => {
                // The process has most likely run out of file descriptors, so wait for some to be
                // freed.
                core.book.note(&Refused::new(Refusal::Closed, error), &"the listener");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }
}

fn welcome(core: &Arc<Core>, strangers: &Arc<Strangers>, stream: TcpStream, address: SocketAddr) {
    let ip = address.ip().to_canonical();
    let (limit, per_address) = (core.config.max_strangers, core.config.max_strangers_per_address);
    for (evicted, task) in strangers.make_room(ip, limit, per_address) {
        task.abort();
        core.book.note(&Refused::new(Refusal::Crowded, "the oldest one was closed"), &evicted);
    }
    let number = strangers.number();
    let (core, inside) = (core.clone(), strangers.clone());
    // Hold the lock, so that the task cannot deregister before it is registered.
    let mut waiting = strangers.lock();
    let task = tokio::spawn(async move {
        let place = Place { strangers: inside, number };
        let deadline = Duration::from_millis(core.config.handshake_ms);
        let met = tokio::time::timeout(deadline, meet(&core, stream)).await;
        drop(place);
        match met {
            Ok(Ok(arrived)) => arrived.join(&core),
            Ok(Err(refused)) => core.book.note(&refused, &address),
            Err(_) => {
                let detail = format!("more than {} ms", core.config.handshake_ms);
                core.book.note(&Refused::new(Refusal::Deadline, detail), &address);
            }
        }
    });
    waiting.places.insert(number, (address, task.abort_handle()));
}

/// An authenticated connection.
struct Arrived {
    wire: Wire,
    link: Arc<Link>,
    purpose: Purpose,
}

impl Arrived {
    fn join(self, core: &Arc<Core>) {
        match self.purpose {
            Purpose::Session => supervisor::start(core, &self.link, self.wire),
            Purpose::Data(_) => attach(core, &self.link, Class::Data, self.wire),
            Purpose::Bulk(_) => attach(core, &self.link, Class::Bulk, self.wire),
        }
    }
}

async fn meet(core: &Arc<Core>, stream: TcpStream) -> Result<Arrived, Refused> {
    let secured = secure(stream, core.tls.as_ref(), core.config.silence_ms, false).await?;
    let begun = Begun::new(core);
    let (wire, met, link) =
        accept(secured, &core.speaker(), &*core.config.env.entropy, &|met| match met.purpose {
            Purpose::Session => {
                let link = core.begin_accepted(met)?;
                begun.set(&link);
                Ok(link)
            }
            Purpose::Data(_) | Purpose::Bulk(_) => core.lane_of(met),
        })
        .await?;
    begun.keep();
    Ok(Arrived { wire, link, purpose: met.purpose })
}

/// The unauthenticated connections, in arrival order.
#[derive(Default)]
struct Strangers {
    waiting: Mutex<Waiting>,
}

#[derive(Default)]
struct Waiting {
    next: u64,
    places: BTreeMap<u64, (SocketAddr, AbortHandle)>,
}

impl Strangers {
    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn number(&self) -> u64 {
        let mut waiting = self.lock();
        waiting.next += 1;
        waiting.next
    }

    /// Removes and returns the connections that must be closed to admit another: the oldest from
    /// the same address if that address is at its limit, and the oldest overall if the total limit
    /// is reached. The new connection is never rejected, so idle connections cannot lock others
    /// out.
    fn make_room(
        &self,
        ip: IpAddr,
        limit: usize,
        per_address: usize,
    ) -> VecDeque<(SocketAddr, AbortHandle)> {
        let mut waiting = self.lock();
        let places = &mut waiting.places;
        let same: Vec<u64> = places
            .iter()
            .filter(|(_, (address, _))| address.ip().to_canonical() == ip)
            .map(|(number, _)| *number)
            .collect();
        let mut leave: VecDeque<_> = VecDeque::new();
        let surplus = (same.len() + 1).saturating_sub(per_address);
        leave.extend(same.iter().take(surplus).filter_map(|number| places.remove(number)));
        while places.len() + 1 > limit
            && let Some((_, oldest)) = places.pop_first()
        {
            leave.push_back(oldest);
        }
        leave
    }
}

struct Place {
    strangers: Arc<Strangers>,
    number: u64,
}

impl Drop for Place {
    fn drop(&mut self) {
        self.strangers.lock().places.remove(&self.number);
    }
}

struct AbortAll(Arc<Strangers>);

impl Drop for AbortAll {
    fn drop(&mut self) {
        let places = std::mem::take(&mut self.0.lock().places);
        for (_, task) in places.into_values() {
            task.abort();
        }
    }
}
