//! The connections that have not shown valid credentials, which a full server closes to make room.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore},
    time::Instant,
};

/// How long a new connection is left alone, so that it can send its credentials.
const GRACE: Duration = Duration::from_millis(100);

/// The connections that may be closed.
pub(crate) struct Strangers {
    table: Mutex<Table>,
    /// Limits the connections that may not be closed, so that no user can lock out the probes.
    protected: Arc<Semaphore>,
}

#[derive(Default)]
struct Table {
    next: u64,
    /// In the order of arrival.
    entries: BTreeMap<u64, Entry>,
}

struct Entry {
    ip: IpAddr,
    since: Instant,
    evicted: Arc<Notify>,
}

/// A connection's place in the server. Each of its requests has it as an extension.
pub(crate) struct Slot {
    strangers: Arc<Strangers>,
    number: u64,
    evicted: Arc<Notify>,
    protection: OnceLock<OwnedSemaphorePermit>,
}

impl Strangers {
    /// Creates the table of a server with this many connections.
    pub(crate) fn new(connections: u32) -> Arc<Self> {
        let protected = Arc::new(Semaphore::new((connections - connections / 4) as usize));
        Arc::new(Self { table: Mutex::default(), protected })
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }

    pub(super) fn add(self: &Arc<Self>, ip: IpAddr) -> Arc<Slot> {
        let evicted = Arc::new(Notify::new());
        let mut table = self.table();
        table.next += 1;
        let number = table.next;
        table.entries.insert(number, Entry { ip, since: Instant::now(), evicted: evicted.clone() });
        Arc::new(Slot { strangers: self.clone(), number, evicted, protection: OnceLock::new() })
    }

    /// Closes the oldest connection of the address that has the most, unless it has only just
    /// arrived. One client therefore cannot displace the connections of others.
    pub(super) fn evict(&self) {
        let mut table = self.table();
        let mut counts = BTreeMap::<IpAddr, usize>::new();
        table.entries.values().for_each(|entry| *counts.entry(entry.ip).or_default() += 1);
        let most = counts.values().max();
        let oldest = table.entries.iter().find(|(_, entry)| counts.get(&entry.ip) == most);
        let due = oldest.filter(|(_, entry)| entry.since.elapsed() >= GRACE).map(|it| *it.0);
        if let Some(entry) = due.and_then(|number| table.entries.remove(&number)) {
            entry.evicted.notify_one();
        }
    }
}

impl Slot {
    /// Keeps the connection from being closed for others, unless too many are protected already.
    pub(crate) fn protect(&self) {
        if self.protection.get().is_none()
            && let Ok(permit) = self.strangers.protected.clone().try_acquire_owned()
        {
            self.protection.get_or_init(|| permit);
            self.strangers.table().entries.remove(&self.number);
        }
    }

    /// Waits until the connection must be closed.
    pub(super) async fn evicted(&self) {
        self.evicted.notified().await;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.strangers.table().entries.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn oldest_unprotected_connection_of_the_busiest_address_is_closed() {
        let strangers = Strangers::new(4);
        let slots = [1, 2, 2, 2, 2, 2].map(|host| strangers.add([127, 0, 0, host].into()));
        let evict = || {
            strangers.evict();
            slots.iter().position(|slot| slot.evicted().now_or_never().is_some())
        };
        assert_eq!(evict(), None, "all have only just arrived");
        tokio::time::advance(GRACE).await;
        // Only three of four connections can be protected.
        slots[1..5].iter().for_each(|slot| slot.protect());
        assert_eq!([evict(), evict(), evict(), evict()], [Some(4), Some(0), Some(5), None]);
    }
}
