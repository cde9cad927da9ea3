//! Disk faults injected by the nemesis.

use std::{sync::Arc, time::Duration};

use duractor_journal::NodeId;
use tokio::time::{Instant, sleep};

use super::world::{Inner, World};
use crate::simulator::{
    disk::Rule,
    machines::{Site, is_fully_replicated},
    network::Stop,
};

/// How long to wait for an injected sync failure to occur.
const SYNC_FAILURE_TIMEOUT: Duration = Duration::from_millis(300);
/// Polling interval while waiting for it.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Inner {
    /// Fills a node's disk for a while.
    pub(super) fn fill_for(self: &Arc<Self>, id: NodeId, time: Duration) {
        let disk = self.place(id).sim().disk().clone();
        disk.set_capacity(Some(disk.used_bytes()));
        let inner = self.clone();
        tokio::spawn(async move {
            sleep(time).await;
            inner.unfill(id);
        });
    }

    /// Lifts a disk's capacity limit, unless the test itself filled the disk.
    pub(super) fn unfill(&self, id: NodeId) {
        if !self.broken.lock().full.contains(&id) {
            self.place(id).sim().disk().set_capacity(None);
        }
    }

    /// Injects a rule that soon fails a sync of a node's log, which stops the log permanently. The
    /// node is then restarted, as an operator's supervisor would do.
    pub(super) fn fail_sync(self: &Arc<Self>, id: NodeId, rule: Rule, away: Duration) {
        let (inner, disk) = (self.clone(), self.place(id).sim().disk().clone());
        let before = disk.failed_syncs();
        disk.inject(rule.clone());
        self.broken.lock().failing.insert(id);
        World::new(self).spawn(async move {
            let end = Instant::now() + SYNC_FAILURE_TIMEOUT;
            while disk.failed_syncs() == before && !inner.is_ending() && Instant::now() < end {
                sleep(POLL_INTERVAL).await;
            }
            disk.remove_rule(&rule);
            inner.broken.lock().failing.remove(&id);
            if disk.failed_syncs() > before {
                inner.stop(id, Stop::Killed);
                inner.back_after(id, away);
            }
        });
    }

    /// Returns whether any one disk can be lost without losing acknowledged data.
    pub(super) fn can_lose_a_disk(&self) -> bool {
        let copies = self.clusters().map(|cluster| u32::from(cluster.status().replication)).min();
        copies.is_some_and(|copies| copies.min(self.setup.nodes) >= 3)
            && is_fully_replicated(self, self.setup.shards)
    }
}
