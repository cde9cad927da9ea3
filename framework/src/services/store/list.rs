//! Listing a store's keys by prefix.

use duractor_journal::EntityId;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};

use super::{
    commands::Found,
    error::StoreError,
    read,
    scope::Scope,
    value::{MAX_VALUE_BYTES, Storable, Version, Versioned},
};

/// The number of keys that one step of a scan lists, whatever their prefix.
const SCAN_KEYS: usize = 1024;
/// The most keys in one page.
const MAX_LIMIT: usize = 10_000;
/// The number of keys that are read concurrently.
const CONCURRENCY: usize = 32;

/// One page of a [listing](super::Store::list).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StorePage<V> {
    /// The keys, each with its value or version.
    pub entries: Vec<(String, V)>,
    /// The `after` of the next page, or `None` if this page is the last. A page that has it may be
    /// shorter than the limit.
    pub next: Option<String>,
}

/// Returns the next keys with a prefix, some of which may have no value.
pub(super) async fn candidates(
    scope: &Scope,
    prefix: &str,
    after: Option<&str>,
    limit: usize,
) -> Result<StorePage<EntityId>, StoreError> {
    let limit = limit.clamp(1, MAX_LIMIT);
    let mut after = after.map(str::to_owned);
    let step = if prefix.is_empty() { limit + 1 } else { SCAN_KEYS };
    let mut entries = Vec::new();
    loop {
        let keys = scope.backend.keys((&scope.tenant, scope.kind), after.as_deref(), step).await?;
        let is_last = keys.len() < step;
        after = keys.last().cloned();
        for key in keys.into_iter().filter(|key| key.starts_with(prefix)) {
            if entries.len() == limit {
                return Ok(StorePage::cut(entries));
            }
            let entity = scope.entity(&key)?;
            entries.push((key, entity));
        }
        if is_last {
            return Ok(StorePage { entries, next: None });
        }
    }
}

impl<V> StorePage<V> {
    /// Returns a page that more entries follow.
    fn cut(entries: Vec<(String, V)>) -> Self {
        Self { next: entries.last().map(|(key, _)| key.clone()), entries }
    }
}

type Replies<'a> = stream::BoxStream<'a, Result<(String, EntityId, Found), StoreError>>;

/// Asks the owners for the keys, in order.
fn find_all(scope: &Scope, keys: Vec<(String, EntityId)>, with_value: bool) -> Replies<'_> {
    let mut reads = Vec::new();
    for (key, entity) in keys {
        let read = async move { scope.find(&entity, with_value).await.map(|it| (key, entity, it)) };
        reads.push(read.boxed());
    }
    stream::iter(reads).buffered(CONCURRENCY).boxed()
}

pub(super) async fn versions(
    scope: &Scope,
    keys: StorePage<EntityId>,
) -> Result<StorePage<Version>, StoreError> {
    let mut found = find_all(scope, keys.entries, false);
    let mut entries = Vec::new();
    while let Some((key, _, found)) = found.try_next().await? {
        entries.extend(found.value.map(|(version, _)| (key, version)));
    }
    Ok(StorePage { entries, next: keys.next })
}

/// Reads the values, until they have as many bytes as one value can have.
pub(super) async fn values<T: Storable>(
    scope: &Scope,
    keys: StorePage<EntityId>,
) -> Result<StorePage<Versioned<T>>, StoreError> {
    let mut left = keys.entries;
    let mut entries = Vec::new();
    let mut bytes = 0;
    while !left.is_empty() {
        // A read in flight would time out while a large value is fetched.
        let group = left.drain(..left.len().min(CONCURRENCY)).collect();
        let group: Vec<_> = find_all(scope, group, true).try_collect().await?;
        for (key, entity, found) in group {
            if bytes >= MAX_VALUE_BYTES as u64 {
                return Ok(StorePage::cut(entries));
            }
            let read = read::complete::<T>(scope, &entity, found).await?;
            bytes += read.bytes;
            entries.extend(read.value.map(|value| (key, value)));
        }
    }
    Ok(StorePage { entries, next: keys.next })
}
