//! Removing the log data and snapshots of shards that have moved to other nodes.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use duractor_journal::{EntityId, ShardId};
use tokio::time::sleep;

use crate::{
    cluster::Cluster,
    runtime::{
        metrics::names,
        node_context::NodeContext,
        service::{Declarations, Service, Starting, Startup},
        supervisor::{Root, keep},
    },
    support::task::{AbortOnDrop, Backoff, spawn},
};

/// The interval between checks, which grows while they fail.
const INTERVAL: Backoff = Backoff::from_millis(1_000, 60_000);

/// The number of times that a shard's data was removed.
#[derive(Default)]
struct Reclaimed(AtomicU64);

pub(super) struct MovedShardService;

impl Service for MovedShardService {
    fn declare(&self, node: &mut Declarations) {
        node.state(Reclaimed::default());
        node.metrics.push(|out, shared| {
            out.counter(names::RECLAIMED, shared.state::<Reclaimed>().0.load(Relaxed));
        });
    }

    fn start<'a>(&'a mut self, node: &'a Startup, root: &'a Root) -> Starting<'a> {
        Box::pin(async move {
            match &node.cluster {
                Some(cluster) if !node.quiet => keep(root, start(node.shared.clone(), cluster)),
                _ => Ok(()),
            }
        })
    }
}

/// Starts the task that reclaims moved shards.
fn start(shared: Arc<NodeContext>, cluster: &Cluster) -> AbortOnDrop {
    let groups = cluster.groups();
    AbortOnDrop::new(&spawn(Box::pin(async move {
        let mut failures = 0_u32;
        loop {
            sleep(INTERVAL.after(failures)).await;
            let mut has_failed = false;
            // The node needs either shard 0 or its mirror to start.
            let first = u16::from(!shared.mirror.is_saved());
            for shard in (first..groups.shards()).map(ShardId) {
                if shared.status.check_open().is_err() {
                    break;
                }
                match groups.reclaim(shard, Box::pin(remove_snapshots(shared.clone(), shard))).await
                {
                    Ok(false) => {}
                    Ok(true) => {
                        shared.state::<Reclaimed>().0.fetch_add(1, Relaxed);
                        tracing::info!(shard = shard.0, "dropped a shard that has moved away");
                    }
                    Err(error) => {
                        has_failed = true;
                        tracing::warn!(shard = shard.0, %error, "failed to drop a shard that has \
                            moved away; will retry");
                    }
                }
            }
            failures = if has_failed { failures.saturating_add(1) } else { 0 };
        }
    })))
}

async fn remove_snapshots(shared: Arc<NodeContext>, shard: ShardId) -> Result<(), String> {
    if let Some(replicator) = &shared.replicator {
        replicator.forget_backfill(shard);
    }
    let map = shared.map.clone();
    let keep = move |entity: &EntityId, _| map.of(entity) != shard;
    shared.snapshots.purge(Box::new(keep)).await.map_err(|error| error.to_string())
}
