//! A server's connections, and the choice of one to close when the server is full.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore},
    time::Instant,
};

/// How long a connection is left alone, so that it can send its request and its credentials.
pub(super) const GRACE: Duration = Duration::from_millis(100);

/// The connections that a full server may close.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Evict {
    /// Those that wait for their client, because it is idle, or sends or reads slowly.
    Waiting,
    /// Those that the routes have not [protected](Slot::protect).
    Strangers,
}

pub(super) struct Connections {
    evicts: Evict,
    table: Mutex<Table>,
    /// Limits the connections that may not be closed, so that no user can lock out the probes.
    protected: Arc<Semaphore>,
}

#[derive(Default)]
struct Table {
    next: u64,
    /// In the order of arrival.
    entries: BTreeMap<u64, Arc<Entry>>,
}

struct Entry {
    ip: IpAddr,
    arrived: Instant,
    /// How many guards exist for each [`Phase`], and when that last changed.
    phases: Mutex<([u32; 2], Instant)>,
    evicted: Notify,
}

/// Something that a connection is doing.
#[derive(Clone, Copy)]
pub(super) enum Phase {
    /// Handling a request, or sending its response.
    Serving,
    /// Waiting for the client to send a body, or to read.
    Blocked,
}

/// A guard that lasts as long as a [`Phase`].
pub(super) struct During(Arc<Entry>, Phase);

/// A connection's place in the server. Each of its requests has it as an extension.
pub(crate) struct Slot {
    connections: Arc<Connections>,
    number: u64,
    entry: Arc<Entry>,
    protection: OnceLock<OwnedSemaphorePermit>,
}

impl Entry {
    fn count(&self, phase: Phase, change: i32) {
        let (counts, changed) = &mut *self.phases.lock();
        counts[phase as usize] = counts[phase as usize].saturating_add_signed(change);
        *changed = Instant::now();
    }

    /// Returns since when the connection may be closed, if it may.
    fn evictable_since(&self, evicts: Evict) -> Option<Instant> {
        match (evicts, *self.phases.lock()) {
            (Evict::Strangers, _) => Some(self.arrived),
            (Evict::Waiting, ([serving, blocked], since)) => {
                (serving == 0 || blocked > 0).then_some(since)
            }
        }
    }
}

impl Connections {
    /// Creates the table of a server with this many connections.
    pub(super) fn new(count: u32, evicts: Evict) -> Arc<Self> {
        let protected = Arc::new(Semaphore::new((count - count / 4) as usize));
        Arc::new(Self { evicts, table: Mutex::default(), protected })
    }

    pub(super) fn add(self: &Arc<Self>, ip: IpAddr) -> Arc<Slot> {
        let (arrived, evicted) = (Instant::now(), Notify::new());
        let entry = Arc::new(Entry { ip, arrived, phases: Mutex::new(([0; 2], arrived)), evicted });
        let mut table = self.table.lock();
        table.next += 1;
        let number = table.next;
        table.entries.insert(number, entry.clone());
        Arc::new(Slot { connections: self.clone(), number, entry, protection: OnceLock::new() })
    }

    /// Closes the longest evictable connection of the address that has the most, unless it has only
    /// just become so. One client therefore cannot displace the connections of others.
    ///
    /// Returns whether one was closed, or `None` if none is evictable.
    pub(super) fn evict(&self) -> Option<bool> {
        let mut table = self.table.lock();
        let mut by_ip = BTreeMap::<IpAddr, (usize, (Instant, u64))>::new();
        for (number, entry) in &table.entries {
            let Some(since) = entry.evictable_since(self.evicts) else { continue };
            let (count, oldest) = by_ip.entry(entry.ip).or_insert((0, (since, *number)));
            (*count, *oldest) = (*count + 1, (since, *number).min(*oldest));
        }
        let (_, (since, number)) =
            by_ip.into_values().min_by_key(|it| (usize::MAX - it.0, it.1))?;
        let due = (since.elapsed() >= GRACE).then(|| table.entries.remove(&number)).flatten();
        Some(due.inspect(|entry| entry.evicted.notify_one()).is_some())
    }
}

impl Slot {
    /// Keeps the connection from being closed for others, unless too many are protected already.
    pub(crate) fn protect(&self) {
        if self.connections.evicts == Evict::Strangers
            && self.protection.get().is_none()
            && let Ok(permit) = self.connections.protected.clone().try_acquire_owned()
        {
            self.protection.get_or_init(|| permit);
            self.connections.table.lock().entries.remove(&self.number);
        }
    }

    pub(super) fn enter(&self, phase: Phase) -> During {
        self.entry.count(phase, 1);
        During(self.entry.clone(), phase)
    }

    /// Returns whether the connection has waited this long for its client.
    pub(super) fn has_waited(&self, time: Duration) -> bool {
        self.entry.evictable_since(Evict::Waiting).is_some_and(|since| since.elapsed() >= time)
    }

    /// Waits until the connection must be closed.
    pub(super) async fn evicted(&self) {
        self.entry.evicted.notified().await;
    }
}

impl Drop for During {
    fn drop(&mut self) {
        self.0.count(self.1, -1);
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.connections.table.lock().entries.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn evict(connections: &Connections, slots: &[Arc<Slot>]) -> Option<usize> {
        connections.evict();
        slots.iter().position(|slot| slot.evicted().now_or_never().is_some())
    }

    #[tokio::test(start_paused = true)]
    async fn oldest_unprotected_connection_of_the_busiest_address_is_closed() {
        let connections = Connections::new(4, Evict::Strangers);
        let slots = [1, 2, 2, 2, 2, 2].map(|host| connections.add([127, 0, 0, host].into()));
        let evict = || evict(&connections, &slots);
        assert_eq!(evict(), None, "all have only just arrived");
        tokio::time::advance(GRACE).await;
        // Only three of four connections can be protected.
        slots[1..5].iter().for_each(|slot| slot.protect());
        assert_eq!([evict(), evict(), evict(), evict()], [Some(4), Some(0), Some(5), None]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_connections_that_wait_for_their_client_are_closed() {
        let connections = Connections::new(4, Evict::Waiting);
        let slots = [(); 3].map(|()| connections.add([127, 0, 0, 1].into()));
        tokio::time::advance(GRACE).await;
        let _guards = [(0, Phase::Serving), (1, Phase::Serving), (1, Phase::Blocked)]
            .map(|(at, phase)| slots[at].enter(phase));
        tokio::time::advance(GRACE).await;
        assert_eq!([(); 3].map(|()| evict(&connections, &slots)), [Some(2), Some(1), None]);
    }
}
