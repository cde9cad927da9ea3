//! Shard splits in simulated clusters.

use std::{sync::Arc, time::Duration};

use duractor_journal::ShardId;
use duractor_testkit::{
    __private::machines::Site,
    rng::{Rng, mix},
};
use tokio::time::sleep;

/// Returns whether a seed splits shards.
pub(crate) fn has_splits(seed: u64) -> bool {
    mix(seed ^ 0x5917).is_multiple_of(3)
}

/// Requests one to three splits through random nodes, at random times within `load_ms`. Returns how
/// many were confirmed. The others may have happened too.
pub(crate) async fn split_some(site: Arc<impl Site>, seed: u64, load_ms: u64) -> u64 {
    let mut rng = Rng::new(mix(!seed ^ 0x5917));
    let (count, mut calls) = (1 + rng.below(3), Vec::new());
    for _ in 0..count {
        sleep(Duration::from_millis(rng.below(load_ms / count))).await;
        let Some(process) = rng.pick(&site.processes()).cloned() else { continue };
        let Some(cluster) = process.up().cluster else { continue };
        let shard = ShardId(rng.below(cluster.shard_map().count().into()) as u16);
        let site = site.clone();
        calls.push(tokio::spawn(async move {
            site.log_step(70, || format!("node {} is asked to split {shard}", process.node));
            let split = cluster.split(shard, "growth");
            let split = site.call(&process, Duration::from_secs(10), split).await;
            site.log_step(71, || format!("the split of {shard}: {split:?}"));
            matches!(split, Some(Ok(_)))
        }));
    }
    let outcomes = futures_util::future::join_all(calls).await;
    outcomes.into_iter().filter(|it| matches!(it, Ok(true))).count() as u64
}
