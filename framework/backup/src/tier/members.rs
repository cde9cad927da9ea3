//! Removing the tiered history of members that have left their cluster.
//!
//! Each member registers its log as the empty object `members/CLUSTER/MEMBER-LOG`. A forced or
//! restored cluster has a new id, and so never removes the history of the one that it came from.

use std::time::Duration;

use duractor::{
    Node,
    cluster::{Cluster, Phase},
};
use duractor_journal::{Member, tier::GRACE};
use futures_util::TryStreamExt;
use tokio::time::sleep;

use crate::{
    format::envelope,
    store::{Store, StoreError},
};

const INTERVAL: Duration = Duration::from_secs(5);

async fn list(store: &dyn Store, dir: &str) -> Result<Vec<String>, StoreError> {
    store.list(dir, "").try_collect().await
}

/// Registers this member, and removes the history of others while this node is the leader.
pub(super) async fn run(node: &Node, cluster: &Cluster, store: &dyn Store, log: &str) {
    let mut is_registered = false;
    let mut cleaned = 0;
    loop {
        let state = cluster.state();
        let dir = format!("members/{}", state.cluster_id.unwrap_or(0));
        if !is_registered && state.cluster_id.is_some() {
            let name = format!("{dir}/{}-{log}", cluster.me().to_u64());
            let object = envelope::seal(&name, &[], None).unwrap_or_default();
            is_registered = store.put(&name, object).await.is_ok();
        }
        let removed = state.members.iter().filter(|(_, it)| it.phase == Phase::Removed);
        let removed: Vec<_> = removed.map(|(member, _)| *member).collect();
        if removed.len() > cleaned && node.leader().is_leader() {
            match remove(store, &dir, &removed).await {
                Ok(()) => cleaned = removed.len(),
                Err(error) => {
                    tracing::warn!(%error, "cannot remove a former member's tiered history; will retry");
                    sleep(2 * INTERVAL).await;
                }
            }
        }
        sleep(INTERVAL).await;
    }
}

async fn remove(store: &dyn Store, dir: &str, removed: &[Member]) -> Result<(), StoreError> {
    let mut outcome = Ok(());
    for entry in list(store, dir).await? {
        let Some((member, log)) = entry.rsplit('/').next().and_then(|it| it.split_once('-')) else {
            continue;
        };
        let member = member.parse().map(Member::from_u64);
        if !member.is_ok_and(|it| removed.contains(&it)) || log.parse::<u64>().is_err() {
            continue;
        }
        // This cluster may be a copy. A process that still uses the log publishes a new claim.
        let claims = format!("{log}/claims");
        store.delete(list(store, &claims).await?).await?;
        sleep(GRACE).await;
        let files = list(store, &format!("{log}/files")).await?;
        if list(store, &claims).await?.is_empty() {
            store.delete(files).await?;
            tracing::info!(log, "removed the tiered history of a former member");
            store.delete(vec![entry]).await?;
        } else {
            outcome = Err(StoreError(format!("a process still uses the directory {log}")));
        }
    }
    outcome
}
