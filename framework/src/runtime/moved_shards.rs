//! Removing the log data and snapshots of shards that have moved to other nodes.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use duractor_journal::{EntityId, ShardId};
use tokio::time::sleep;

use crate::{cluster::Cluster, runtime::node_context::NodeContext, support::task::AbortOnDrop};

/// The cluster level from which every member's release can open a log with a dropped shard.
const LEVEL: u16 = 4;
/// The interval between checks. It doubles after a failure, up to the maximum below.
const INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(60);

/// Starts the task that reclaims moved shards.
pub(crate) fn start(shared: Arc<NodeContext>, cluster: &Cluster) -> AbortOnDrop {
    let groups = cluster.groups();
    AbortOnDrop::new(&tokio::spawn(async move {
        let mut pause = INTERVAL;
        loop {
            sleep(pause).await;
            let mut has_failed = false;
            // Every member follows shard 0.
            for shard in (1..groups.shards()).map(ShardId) {
                if shared.check_open().and_then(|()| shared.check_level(LEVEL)).is_err() {
                    break;
                }
                match groups.reclaim(shard, Box::pin(remove_snapshots(shared.clone(), shard))).await
                {
                    Ok(false) => {}
                    Ok(true) => {
                        shared.observed.reclaimed.fetch_add(1, Relaxed);
                        tracing::info!(shard = shard.0, "dropped a shard that has moved away");
                    }
                    Err(error) => {
                        has_failed = true;
                        tracing::warn!(shard = shard.0, %error, "failed to drop a shard that has \
                            moved away; will retry");
                    }
                }
            }
            pause = if has_failed { (pause * 2).min(MAX_INTERVAL) } else { INTERVAL };
        }
    }))
}

async fn remove_snapshots(shared: Arc<NodeContext>, shard: ShardId) -> Result<(), String> {
    if let Some(replicator) = &shared.replicator {
        replicator.forget_backfill(shard);
    }
    let map = shared.map.clone();
    let keep = move |entity: &EntityId, _| map.of(entity) != shard;
    shared.snapshots.purge(Box::new(keep)).await.map_err(|error| error.to_string())
}
