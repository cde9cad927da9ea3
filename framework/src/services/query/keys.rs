//! Listing the entities of a kind.
//!
//! The caller queries each shard in turn, and the shard's owner [lists](super::listing) the entities
//! in its journal one page at a time.

use std::{sync::Arc, time::Duration};

use duractor_journal::{
    EntityId, ListedEntity, ReplayRange, Seq, ShardId, SharedShardMap, Tenant, follow::Filter,
    wait::Boxed,
};
use futures_util::{StreamExt, future::BoxFuture};
use serde::{Deserialize, Serialize};

use super::listing::{SCAN_LIMIT, SPARSE, all_if_few};
use crate::{
    Command,
    entity::{
        error::AskError,
        system_state::{deletion::is_marker, is_reserved},
    },
    runtime::{dispatch, node_context::NodeContext, service::Inbound, wakeups::shard_address},
    support::task::deadline,
};

/// The timeout for one request.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Requests up to `max` further entities of a kind in one shard. It lists the tenant of
/// the [address](shard_address) that it is sent to.
#[derive(Command)]
#[command(reply = Found, name = "duractor.keys")]
pub(crate) struct Keys {
    kind: String,
    after: Option<EntityId>,
    max: u64,
}

/// Like [`Keys`], but also lists deleted entities.
#[derive(Command)]
#[command(reply = Found, name = "duractor.stored-keys")]
pub(crate) struct StoredKeys {
    kind: String,
    after: Option<EntityId>,
    max: u64,
}

/// One page of results. Exchanged between releases, so its fields must not change.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Found {
    keys: Vec<String>,
    /// The last entity scanned, after which the next request continues. `None` at the end of the
    /// shard.
    next: Option<EntityId>,
}

/// What a search does with deleted entities.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Deleted {
    Omitted,
    Listed,
}

/// A caller's progress through the shards.
pub(crate) struct Search {
    tenant: Tenant,
    kind: String,
    map: SharedShardMap,
    after: Option<EntityId>,
    max: usize,
}

impl Search {
    /// Starts a search for up to `max` entities of a kind, after the given key or from the
    /// beginning.
    ///
    /// # Errors
    ///
    /// Returns [`AskError::InvalidId`] if `after` is not a valid key.
    pub(crate) fn begin(
        tenant: &Tenant,
        kind: &str,
        after: Option<&str>,
        max: usize,
        map: &SharedShardMap,
    ) -> Result<Self, AskError> {
        let after = after.map(|key| tenant.entity_id(kind, key)).transpose();
        let after = after.map_err(AskError::InvalidId)?;
        Ok(Self { tenant: tenant.clone(), kind: kind.to_owned(), map: map.clone(), after, max })
    }

    /// Asks one shard after another, through `ask`, and returns the keys.
    pub(crate) fn run<'a>(
        mut self,
        ask: &'a Ask<'a>,
    ) -> BoxFuture<'a, Result<Vec<String>, AskError>> {
        Box::pin(async move {
            let mut map = self.map.get();
            let mut keys = Vec::new();
            let mut next = Some(self.after.as_ref().map_or(ShardId(0), |after| map.of(after)));
            while let Some(shard) = next.filter(|_| keys.len() < self.max) {
                let kind = self.kind.clone();
                let after = self.after.clone();
                let max = (self.max - keys.len()) as u64;
                let asked =
                    ask(shard_address(&self.tenant, shard, &map)?, Keys { kind, after, max });
                let found = self.map.unless_split(shard, &map, asked).await.transpose();
                let Some(found) = found.map_err(|error| error.into_read(shard))? else {
                    map = self.map.get();
                    next = Some(self.after.as_ref().map_or(shard, |after| map.of(after)));
                    continue;
                };
                keys.extend(found.keys);
                self.after = found.next;
                if self.after.is_none() {
                    next = map.next(shard);
                }
            }
            Ok(keys)
        })
    }

    /// Runs the search from a node.
    pub(crate) async fn run_on(
        self,
        shared: &Arc<NodeContext>,
        deleted: Deleted,
    ) -> Result<Vec<String>, AskError> {
        let ask = |address: EntityId, request: Keys| -> BoxFuture<'_, _> {
            Box::pin(async move {
                let tries = (true, deadline(REQUEST_TIMEOUT));
                if deleted == Deleted::Omitted {
                    return dispatch::ask(shared, &address, &request, tries).await;
                }
                let Keys { kind, after, max } = request;
                dispatch::ask(shared, &address, &StoredKeys { kind, after, max }, tries).await
            })
        };
        Boxed::new(self.run(&ask)).await
    }
}

/// Sends a request to the owner of an address.
type Ask<'a> = dyn Fn(EntityId, Keys) -> BoxFuture<'a, Result<Found, AskError>> + Sync + 'a;

impl Found {
    /// Selects the undeleted entities of a kind from a scan of [`SCAN_LIMIT`] entities. A shorter
    /// scan marks the end of the shard.
    fn among(entities: Vec<ListedEntity>, tenant: &Tenant, kind: &str, max: u64) -> Self {
        let is_end = entities.len() < SCAN_LIMIT;
        let mut found = Self::default();
        for (entity, last_event) in entities {
            if found.keys.len() as u64 >= max {
                return found;
            }
            let is_deleted = last_event.is_some_and(|name| is_marker(&name));
            if entity.kind() == kind && tenant.owns(&entity) && !is_deleted {
                found.keys.push(entity.local_key().to_owned());
            }
            found.next = Some(entity);
        }
        if is_end {
            found.next = None;
        }
        found
    }
}

/// Handles a request for a shard that this node owns.
pub(super) async fn inbound(inbound: Inbound<Keys>) -> Result<Found, AskError> {
    let Inbound { shared, entity, shard, command: Keys { kind, after, max }, .. } = inbound;
    // Clients can send this request, and must not see the framework's own entities.
    if is_reserved(&kind) {
        return Err(AskError::UnknownCommand { kind, command: Keys::NAME.to_owned() });
    }
    find(&shared, (shard, Tenant::of(&entity)), Keys { kind, after, max }, Deleted::Omitted).await
}

/// Like [`inbound`], with the deleted entities.
pub(super) async fn inbound_stored(inbound: Inbound<StoredKeys>) -> Result<Found, AskError> {
    let Inbound { shared, entity, shard, command: StoredKeys { kind, after, max }, .. } = inbound;
    find(&shared, (shard, Tenant::of(&entity)), Keys { kind, after, max }, Deleted::Listed).await
}

async fn find(
    shared: &NodeContext,
    (shard, tenant): (ShardId, Tenant),
    Keys { kind, after, max }: Keys,
    deleted: Deleted,
) -> Result<Found, AskError> {
    shared.confirm(shard).await?;
    let (journal, after) = (&*shared.journal, after.as_ref());
    // No entity has an empty kind, so no event is read for one.
    let examined = if deleted == Deleted::Omitted { &kind } else { "" };
    let scanned = journal.entities_with_last_event(shard, examined, after, SCAN_LIMIT).await;
    let found = Found::among(scanned.map_err(AskError::Journal)?, &tenant, &kind, max);
    if found.next.is_none() || found.keys.len() as u64 >= max.min(SPARSE as u64) {
        return Ok(found);
    }
    let mut filter = Filter::default();
    (filter.kinds, filter.tenant) = (vec![kind], (&tenant).into());
    let Some(few) = all_if_few(journal, (shard, after), &filter).await else { return Ok(found) };
    let mut keys = Vec::new();
    for entity in few {
        let head = journal.head_from(&entity, Seq::MAX).await.map_err(AskError::Journal)?;
        if deleted == Deleted::Listed || !is_deleted(shared, &entity, head.last_seq).await {
            keys.push(entity.local_key().to_owned());
        }
        if keys.len() as u64 >= max {
            return Ok(Found { keys, next: Some(entity) });
        }
    }
    Ok(Found { keys, next: None })
}

/// Returns whether the entity is deleted, given its newest event.
pub(crate) async fn is_deleted(shared: &NodeContext, entity: &EntityId, last: Seq) -> bool {
    let range = ReplayRange { from: last, to: last, max: 1 };
    let records = shared.journal.replay(entity, range).next().await.and_then(Result::ok);
    records.is_some_and(|records| records.iter().any(|record| is_marker(&record.event.name)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{codec::command::encode_reply, schema::golden_command};

    fn id(kind: &str, key: &str) -> EntityId {
        EntityId::new(kind, key).expect("valid")
    }

    /// Nodes of different releases exchange these bytes, so they must never change.
    #[test]
    fn wire_format_is_stable() {
        let keys = Keys { kind: "k".into(), after: Some(id("k", "1")), max: 300 };
        golden_command(&[(&keys, 1, "duractor.keys:01016b0131016bac02")]);
        let keys = StoredKeys { kind: keys.kind, after: keys.after, max: keys.max };
        golden_command(&[(&keys, 1, "duractor.stored-keys:01016b0131016bac02")]);
        let found = Found { keys: vec!["1".into()], next: Some(id("k", "1")) };
        let found = encode_reply::<Keys>(&found).expect("encodes");
        let bytes = b"\x0dduractor.keys\x01\x01\x011\x01\x01k\x011";
        assert_eq!(&found[..], bytes);
    }

    #[tokio::test]
    async fn search_resumes_after_last_scanned_entity() {
        let mut scanned = vec![id("other", "1"); SCAN_LIMIT];
        (scanned[3], scanned[5]) = (id("k", "a"), id("k", "b"));
        let last = scanned[SCAN_LIMIT - 1].clone();
        let scanned: Vec<_> = scanned.into_iter().map(|entity| (entity, None)).collect();
        let found = |max| Found::among(scanned.clone(), &Tenant::DEFAULT, "k", max);
        assert_eq!(found(1), Found { keys: vec!["a".into()], next: Some(id("k", "a")) });
        assert_eq!(found(9), Found { keys: vec!["a".into(), "b".into()], next: Some(last) });
        let end = Found::among(scanned[..9].to_vec(), &Tenant::DEFAULT, "k", 9);
        assert_eq!(end, Found { keys: vec!["a".into(), "b".into()], next: None });

        let pages = parking_lot::Mutex::new(vec![(1, 1, found(1)), (0, 3, end), (0, 5, found(9))]);
        let ask = |address: EntityId, keys: Keys| -> BoxFuture<'_, _> {
            let (shard, missing, found) = pages.lock().pop().expect("a page");
            assert_eq!((address.shard(2), keys.max), (ShardId(shard), missing));
            Box::pin(async { Ok(found) })
        };
        let search = Search::begin(&Tenant::DEFAULT, "k", None, 5, &SharedShardMap::new(2));
        let keys = search.expect("valid").run(&ask).await.expect("found");
        assert_eq!(keys, ["a", "b", "a", "b", "a"]);
    }
}
