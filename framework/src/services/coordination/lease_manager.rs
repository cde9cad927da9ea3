//! A node's lease manager, with one [`LeaseTable`] for each shard that it owns.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock, Weak},
};

use duractor_journal::{EntityId, ShardId};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::lease::LeaseTable;
use crate::runtime::{node_context::NodeContext, wakeups::depth_prefix};

/// All leases that this node has granted.
#[derive(Default)]
pub(crate) struct LeaseManager {
    shared: OnceLock<Weak<NodeContext>>,
    shards: Mutex<BTreeMap<ShardId, LeaseTable>>,
    /// The first reading of [`wall_clock`](Self::wall_clock).
    wall: OnceLock<u64>,
}

impl LeaseManager {
    /// Attaches the lease manager to its node.
    pub(crate) fn attach(&self, shared: &Arc<NodeContext>) {
        // This is called only once.
        let _ = self.shared.set(Arc::downgrade(shared));
    }

    /// Returns an instant that follows the wall clock, for a planted bug.
    fn wall_clock(&self, shared: &NodeContext) -> Instant {
        let wall = shared.env.clock.now().0;
        let first = *self.wall.get_or_init(|| wall);
        // The offset prevents a clock that was set back by an hour from yielding a time before the
        // start.
        shared.time.start
            + std::time::Duration::from_millis((wall + 7_200_000).saturating_sub(first))
    }

    /// Returns whether a lease entity's key is from before or after its shard's current map.
    pub(crate) fn is_outdated(&self, entity: &EntityId) -> bool {
        let Some(map) = self.shared.get().and_then(Weak::upgrade).map(|it| it.map.get()) else {
            return false;
        };
        entity.key().trim_end_matches(|it: char| it.is_ascii_digit())
            != depth_prefix(&map, map.of(entity))
    }

    /// Runs a closure on the lease table of an entity's shard. Returns `None` if this node does not
    /// own the shard. A table from another epoch is discarded.
    pub(crate) fn with<R>(
        &self,
        entity: &EntityId,
        f: impl FnOnce(&mut LeaseTable, Instant) -> R,
    ) -> Option<R> {
        let shared = self.shared.get()?.upgrade()?;
        let shard = shared.map.of(entity);
        let hold = &shared.shard(shard)?.hold;
        // Lock before reading the epoch. Otherwise an epoch that has just ended could replace the
        // next epoch's table and discard its leases.
        let mut shards = self.shards.lock();
        let epoch = shared.token_epoch(hold.epoch()?);
        let now =
            if planted!(LeaseByWallClock) { self.wall_clock(&shared) } else { Instant::now() };
        // Unknown leases count from this instant, regardless of which request comes first and when.
        let since = if planted!(LeaseByWallClock) { now } else { hold.since(now) };
        let table = shards.entry(shard).or_insert_with(|| LeaseTable::new(epoch, since));
        if table.epoch != epoch {
            *table = LeaseTable::new(epoch, since);
        }
        Some(f(table, now))
    }
}
