//! Handing the entries of a wakeup index to the shards that a split has moved their entities to.
//!
//! An entry leaves the old index only once the new one has committed it, so a crash loses none.

use std::{sync::Arc, time::Duration};

use duractor_journal::{EntityId, ShardId, Tenant};
use futures_util::future::try_join_all;
use tokio::{sync::oneshot, time::sleep};

use super::entity::{Entries, Entry, Leave, shard_address};
use crate::{
    AskError, Command,
    runtime::{dispatch, node_context::NodeContext},
    support::task::deadline,
};

const ENTRIES_PER_REQUEST: usize = 512;
const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Asks a shard's owner to add entries to its wakeup index.
#[derive(Command)]
#[command(name = "duractor.adopt-wakeups", reply = ())]
pub(crate) struct AdoptWakeups {
    entries: Vec<(EntityId, Entry)>,
}

/// Moves entries out of `index`, and retries until that has succeeded.
pub(super) async fn hand_over(shared: &Arc<NodeContext>, index: &EntityId, moved: Entries) {
    let moved: Vec<_> = moved.into_iter().collect();
    for entries in moved.chunks(ENTRIES_PER_REQUEST) {
        while let Err(error) = send(shared, index, entries).await {
            tracing::debug!(%index, %error, "failed to hand over wakeups after a split; will retry");
            sleep(RETRY_DELAY).await;
        }
    }
}

async fn send(
    shared: &Arc<NodeContext>,
    index: &EntityId,
    entries: &[(EntityId, Entry)],
) -> Result<(), AskError> {
    let map = shared.map.get();
    let tries = || (true, deadline(TIMEOUT));
    let mut shards = std::collections::BTreeMap::<ShardId, Vec<_>>::new();
    entries.iter().for_each(|it| shards.entry(map.of(&it.0)).or_default().push(it.clone()));
    for (shard, entries) in shards.into_iter().filter(|_| !planted!(SplitLosesWakeups)) {
        let address = shard_address(&Tenant::DEFAULT, shard, &map)?;
        dispatch::ask(shared, &address, &AdoptWakeups { entries }, tries()).await?;
    }
    let leave = async |entity: &EntityId| {
        let leave = Leave { entity: entity.clone(), due: None, forget: true };
        dispatch::ask(shared, index, &leave, tries()).await
    };
    let leaving: Vec<_> = entries.iter().map(|(entity, _)| leave(entity)).collect();
    try_join_all(leaving).await.map(drop)
}

/// Handles an [`AdoptWakeups`] for a shard that this node owns.
pub(crate) async fn adopt_wakeups(
    shared: &NodeContext,
    shard: ShardId,
    AdoptWakeups { entries }: AdoptWakeups,
) -> Result<(), AskError> {
    let wakeups = shared.wakeups().ok_or(AskError::ShuttingDown)?;
    let mut entered = Vec::new();
    for (entity, Entry { due, remembered }) in &entries {
        let (done, result) = oneshot::channel();
        wakeups.enter(entity, shard, *due, *remembered, Box::new(|it| drop(done.send(it))));
        entered.push(result);
    }
    for result in entered {
        result.await.unwrap_or(Err(AskError::ShuttingDown))?;
    }
    for (entity, _) in entries.iter().filter(|(_, entry)| entry.remembered) {
        wakeups.recheck(entity, shard, Duration::ZERO);
    }
    Ok(())
}
