//! Finding out whether a cluster has data, and how old it is.

use std::time::Duration;

use duractor::{
    EntityId, Timestamp,
    site::internal::SiteRuntime,
    storage::{Position, ShardId},
};
use duractor_journal::follow::Filter;
use futures_util::{TryStreamExt, future::join};
use tokio::time::timeout;

use super::{
    context::{Context, LEADER},
    error::{Result, unavailable},
    wire::{Age, OwnerRequest},
};

/// The number of entities that are listed at a time.
const PAGE: usize = 1024;
/// How long a hello waits for the age.
const AGE_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns a shared entity if the cluster has any, preferably one of the application.
pub(super) async fn any_entity(context: &Context) -> Result<Option<EntityId>> {
    // This shard is local, and usually decides.
    if let Some(entity) = find_data(context, LEADER).await?.filter(is_application) {
        return Ok(Some(entity));
    }
    let map = context.map();
    let requests = map.shards().map(|shard| (shard, OwnerRequest::FindData)).collect();
    let found: Vec<Option<EntityId>> = context.ask_owners(&map, requests).await?;
    Ok(found.into_iter().flatten().max_by_key(is_application))
}

/// Answers [`OwnerRequest::FindData`].
pub(super) async fn find_data(context: &Context, shard: ShardId) -> Result<Option<EntityId>> {
    let (mut after, mut found) = (None, None);
    loop {
        let page = context.node.journal().entities(shard, after.as_ref(), PAGE).await?;
        after = page.get(PAGE - 1).cloned();
        let shared = page.into_iter().filter(SiteRuntime::is_shared);
        found = shared.chain(found).max_by_key(is_application);
        if after.is_none() || found.as_ref().is_some_and(is_application) {
            return Ok(found);
        }
    }
}

/// Returns `false` for leases and the like, which a cluster writes without any caller.
fn is_application(entity: &EntityId) -> bool {
    !entity.kind().starts_with("duractor.")
}

/// Returns the cluster's age, as far as it can be determined quickly. Runs on the leader.
pub(super) async fn age(context: &Context) -> Age {
    let known = context.state().age;
    if let Age { has_data: Some(true), created: Some(_) } = known {
        return known;
    }
    let (entity, created) =
        join(timeout(AGE_TIMEOUT, any_entity(context)), timeout(AGE_TIMEOUT, created(context)))
            .await;
    let entity = entity.ok().and_then(Result::ok);
    let has_data = entity.map(|entity| entity.as_ref().is_some_and(is_application));
    let age = Age { has_data, created: created.ok().and_then(Result::ok) };
    context.state().age = age;
    age
}

/// Returns when the cluster was restored, or else when it wrote its first record.
async fn created(context: &Context) -> Result<Timestamp> {
    let lineage = context.node.lineage();
    if let Some(restored) = lineage.restore_point().and(lineage.began()) {
        return Ok(restored);
    }
    let mut pages = context.node.journal().follow(LEADER, Filter::default(), Position::ZERO);
    loop {
        let page = pages.try_next().await?.ok_or_else(|| unavailable("the journal is closed"))?;
        if let Some(first) = page.records.first() {
            return Ok(first.timestamp);
        }
    }
}
