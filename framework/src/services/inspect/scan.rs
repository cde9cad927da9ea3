//! One bounded step of a scan of a shard's entities, on the shard's owner.

use std::{collections::BTreeMap, time::Duration};

use duractor_journal::{EntityId, Journal, ShardId, Tenant};
use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream};
use tokio::time::{Instant, timeout};

use super::{
    cursor::Cursor,
    model::{Gap, Scanned},
    wire::TenantCounts,
};
use crate::entity::{error::AskError, system_state::is_reserved};

/// How long a step starts further reads.
const STEP_TIME: Duration = Duration::from_millis(500);
/// The time limit for one entity, so that a scan gets past one that is slow to read.
const ENTITY_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of entities that are listed at a time.
const BATCH: usize = 1024;
/// The number of entities that are read concurrently.
const CONCURRENCY: usize = 8;
/// The number of unreadable entities after which a step ends.
pub(super) const MAX_GAPS: usize = 100;

/// Reads an entity's items, each with a number that orders them.
pub(crate) type Visit<'a, T> = BoxFuture<'a, Result<Vec<(u64, T)>, String>>;

/// Visits the `wanted` entities after `from` until it has `limit` items, the time is up, or the
/// shard ends. `few` has all the candidates after `from`, if they are known.
pub(crate) async fn step<'a, T: Send + 'a>(
    journal: &dyn Journal,
    (from, limit): (Cursor, usize),
    mut few: Option<Vec<EntityId>>,
    wanted: impl Fn(&EntityId) -> bool + Sync,
    visit: impl Fn(EntityId) -> Visit<'a, T> + Sync,
) -> Result<Scanned<T>, AskError> {
    let shard = from.shard;
    let end = Instant::now() + STEP_TIME;
    let at = |entity, item| Some(Cursor { shard, entity: Some(entity), item });
    let mut found = Scanned { items: Vec::new(), next: None, gaps: Vec::new() };
    let mut unfinished = from.item.and(from.entity.clone());
    let mut after = from.entity.clone();
    loop {
        let (batch, is_all) = match few.take() {
            Some(few) => (Ok(few), true),
            None => (journal.entities(shard, after.as_ref(), BATCH).await, false),
        };
        let batch = batch.map_err(AskError::journal)?;
        let last = batch.last().filter(|_| !is_all && batch.len() == BATCH).cloned();
        let mut visits = Vec::new();
        for entity in unfinished.take().into_iter().chain(batch).filter(&wanted) {
            let read = visit(entity.clone());
            visits.push(async move { (entity, timeout(ENTITY_TIMEOUT, read).await) }.boxed());
        }
        let mut visits = stream::iter(visits).buffered(CONCURRENCY).boxed();
        while let Some((entity, items)) = visits.next().await {
            let items = items.unwrap_or_else(|_| Err("reading it takes too long".to_owned()));
            let items = items.unwrap_or_else(|reason| {
                found.gaps.push(Gap { shard, reason: format!("skipped {entity}: {reason}") });
                Vec::new()
            });
            let first = from.item.filter(|_| from.entity.as_ref() == Some(&entity)).unwrap_or(0);
            for (number, item) in items {
                if number >= first && found.items.len() >= limit {
                    return Ok(Scanned { next: at(entity, Some(number)), ..found });
                }
                found.items.extend((number >= first).then_some(item));
            }
            if Instant::now() >= end || found.gaps.len() >= MAX_GAPS {
                return Ok(Scanned { next: at(entity, None), ..found });
            }
        }
        match last {
            None => {
                let next = Cursor::after_shard(shard, &journal.shard_map().get());
                return Ok(Scanned { next, ..found });
            }
            Some(last) if Instant::now() >= end => {
                return Ok(Scanned { next: at(last, None), ..found });
            }
            last => after = last,
        }
    }
}

/// Counts the next entities of the application's kinds by tenant.
pub(super) async fn count_tenants(
    journal: &dyn Journal,
    shard: ShardId,
    after: Option<EntityId>,
) -> Result<TenantCounts, AskError> {
    let max = 8 * BATCH;
    let batch = journal.entities(shard, after.as_ref(), max).await.map_err(AskError::journal)?;
    let mut counts = BTreeMap::new();
    for entity in batch.iter().filter(|entity| !is_reserved(entity.kind())) {
        *counts.entry(Tenant::of(entity)).or_default() += 1;
    }
    Ok(TenantCounts { counts, next: batch.last().filter(|_| batch.len() == max).cloned() })
}
