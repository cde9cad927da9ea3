//! What the nemesis does to disks.

use std::{sync::Arc, time::Duration};

use duractor_journal::NodeId;
use tokio::time::{Instant, sleep};

use super::world::{Inner, World};
use crate::simulator::{
    disk::Rule,
    machines::{Site, all_whole},
    network::Stop,
};

/// So long may it take until a sync fails that is to.
const SOON: Duration = Duration::from_millis(300);
/// Between two looks whether it did.
const LOOK: Duration = Duration::from_millis(10);

impl Inner {
    /// Fills a node's disk for a while.
    pub(super) fn fill_for(self: &Arc<Self>, id: NodeId, time: Duration) {
        let disk = self.place(id).sim().disk().clone();
        disk.set_capacity(Some(disk.used_bytes()));
        let inner = self.clone();
        tokio::spawn(async move {
            sleep(time).await;
            inner.make_room(id);
        });
    }

    /// A node's disk has room again, unless the test wants it full.
    pub(super) fn make_room(&self, id: NodeId) {
        if !self.broken().full.contains(&id) {
            self.place(id).sim().disk().set_capacity(None);
        }
    }

    /// Has this rule fail a sync of a node's log soon, which stops the log for good. The node is started
    /// again then, as operators have it.
    pub(super) fn fail_sync(self: &Arc<Self>, id: NodeId, rule: Rule, away: Duration) {
        let (inner, disk) = (self.clone(), self.place(id).sim().disk().clone());
        let before = disk.failed_syncs();
        disk.inject(rule.clone());
        self.broken().failing.insert(id);
        World { inner: self.clone() }.spawn(async move {
            let end = Instant::now() + SOON;
            while disk.failed_syncs() == before && !inner.is_ending() && Instant::now() < end {
                sleep(LOOK).await;
            }
            disk.withdraw(&rule);
            inner.broken().failing.remove(&id);
            if disk.failed_syncs() > before {
                inner.stop(id, Stop::Killed);
                inner.back_after(id, away);
            }
        });
    }

    /// Whether any disk can be lost without anything that was acknowledged.
    pub(super) fn can_lose_a_disk(&self) -> bool {
        let clusters = self.processes().into_iter().filter_map(|process| process.up().cluster);
        let copies = clusters.map(|cluster| u32::from(cluster.status().replication)).min();
        copies.is_some_and(|copies| copies.min(self.setup.nodes) >= 3)
            && all_whole(self, self.setup.shards)
    }
}
