//! The handle of a store.

use std::{fmt, marker::PhantomData, sync::Arc, time::Duration};

use duractor_journal::{CommitStatus, ShardId, Tenant};
use futures_util::FutureExt;
use tokio::time::{Instant, sleep};

use super::{
    backend::Backend,
    cache::{Cache, CacheOptions, CacheStats},
    chunks,
    commands::{Expected, Write, Written},
    entity::{CHANGE_TAG, StoreEntity},
    error::StoreError,
    event::StoreEvent,
    list::{self, StorePage},
    read,
    scope::Scope,
    transaction::StoreTransaction,
    value::{Storable, Version, Versioned},
    write::{Change, PendingWrite, StoreWrite},
};
use crate::{
    codec::declare::CommandLayout,
    entity::{erased_effect::Options, error::AskError},
    services::{
        batch::AskBatch,
        query::{error::QueryError, selection::EventQuery},
    },
    support::task::{Backoff, deadline},
};

/// The number of keys that are preloaded at a time.
const PRELOAD_KEYS: usize = 256;
/// The limit of the random delay before [`Store::update`] tries again.
const BACKOFF: Backoff = Backoff::from_millis(1, 50);

/// A replicated store of values of type `T`, by key. Cheap to clone.
///
/// A key has 1 to 255 bytes without control characters. Reads and writes are linearizable, unless
/// the handle is [`cached`](Self::cached) or [`stale`](Self::stale).
///
/// # Examples
///
/// ```
/// # use duractor::{Node, store::Storable};
/// #[derive(Clone, serde::Serialize, serde::Deserialize)]
/// struct Profile { name: String }
/// impl Storable for Profile { const KIND: &'static str = "profile"; }
///
/// # async fn example() -> Result<(), duractor::BoxError> {
/// let node = Node::builder("data").store::<Profile>().start().await?;
/// let profiles = node.store::<Profile>()?;
/// let version = profiles.save("ada", Profile { name: "Ada".into() }).await?;
/// profiles.delete("ada").if_version(version).await?;
/// # Ok(()) }
/// ```
pub struct Store<T> {
    scope: Arc<Scope>,
    value: PhantomData<fn() -> T>,
}

impl<T> Clone for Store<T> {
    fn clone(&self) -> Self {
        Self { scope: self.scope.clone(), value: PhantomData }
    }
}

impl<T> fmt::Debug for Store<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Scope { kind, tenant, .. } = &*self.scope;
        f.debug_struct("Store").field("kind", kind).field("tenant", tenant).finish_non_exhaustive()
    }
}

impl<T: Storable> Store<T> {
    pub(crate) fn new(backend: Arc<dyn Backend>, tenant: Tenant) -> Self {
        let write = CommandLayout::of::<Write<T>>();
        let timeout = T::settings().ask_timeout;
        Self::of(Scope {
            backend,
            kind: T::KIND,
            tenant,
            write,
            timeout,
            cache: None,
            is_stale: false,
        })
    }

    fn of(scope: Scope) -> Self {
        Self { scope: Arc::new(scope), value: PhantomData }
    }

    /// Returns a handle that waits this long for each reply. It shares this handle's cache. The
    /// default is the `ask_timeout` of [`Storable::settings`].
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self::of(Scope { timeout, ..Scope::clone(&self.scope) })
    }

    /// Returns a handle whose reads and listings also work on a [standby](crate::site). They may
    /// miss recent writes, and reads of values up to 256 KiB need no quorum. Its writes are
    /// unchanged. It shares this handle's cache, but what it reads is served only to stale reads,
    /// and for at most [`max_staleness`](CacheOptions::max_staleness).
    #[must_use]
    pub fn stale(&self) -> Self {
        Self::of(Scope { is_stale: true, ..Scope::clone(&self.scope) })
    }

    /// Returns a key's value and version, or `None` if it has none or was erased.
    ///
    /// # Errors
    ///
    /// - [`StoreError::InvalidKey`] if the key is invalid.
    /// - [`StoreError::Codec`] if the value has a schema version that this release cannot decode.
    /// - [`StoreError::Ask`] if the key's owner does not reply, for example.
    pub async fn get(&self, key: &str) -> Result<Option<Versioned<T>>, StoreError> {
        read::get(&self.scope, &self.scope.entity(key)?).await
    }

    /// Saves a value, and returns its version once awaited.
    ///
    /// A value of more than 256 KiB is sent in chunks. It replaces the old value atomically once
    /// all of them are stored.
    pub fn save(&self, key: &str, value: T) -> StoreWrite<Version> {
        let encode = chunks::encode(self.scope.backend.env().clone(), value).boxed();
        self.write(key, Change::Save(encode), |written| match written {
            Written::Saved(version) => Some(version),
            _ => None,
        })
    }

    /// Deletes a key, and returns whether it had a value once awaited.
    pub fn delete(&self, key: &str) -> StoreWrite<bool> {
        self.write(key, Change::Delete, |written| match written {
            Written::Deleted(existed) => Some(existed),
            _ => None,
        })
    }

    /// Requires a key to have this version, or no value for `None`, without changing it. Add it to
    /// a [transaction](Self::transaction) that depends on a key that it only read.
    pub fn check(&self, key: &str, version: impl Into<Option<Version>>) -> StoreWrite<()> {
        self.write(key, Change::Check, |it| (it == Written::Checked).then_some(()))
            .if_version(version)
    }

    fn write<R>(
        &self,
        key: &str,
        change: Change,
        output: fn(Written) -> Option<R>,
    ) -> StoreWrite<R> {
        let write = PendingWrite {
            scope: self.scope.clone(),
            entity: self.scope.entity(key),
            change,
            expected: Expected::Any,
            options: Options::default(),
            timeout: self.scope.timeout,
        };
        StoreWrite { write, output }
    }

    /// Replaces a key's value with one that `change` computes from it, and returns the new value. If
    /// another write comes in between, `change` is called again with its result.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Conflict`] if other writes came in between until the timeout. Otherwise
    /// fails like [`get`](Self::get) and [`save`](Self::save).
    pub async fn update(
        &self,
        key: &str,
        mut change: impl FnMut(Option<T>) -> T,
    ) -> Result<Versioned<T>, StoreError> {
        let entity = self.scope.entity(key)?;
        let until = deadline(self.scope.timeout);
        let mut backoff = BACKOFF;
        let scope = Scope { is_stale: false, ..Scope::clone(&self.scope) };
        loop {
            let old = read::newest::<T>(&scope, &entity).await?.value;
            let (old, version) = old.map(|old| (old.value, old.version)).unzip();
            let value = change(old);
            match self.save(key, value.clone()).if_version(version).await {
                Err(StoreError::Conflict { .. }) if Instant::now() < until => {}
                saved => return Ok(Versioned { value, version: saved? }),
            }
            let random = self.scope.backend.env().entropy.next_u64();
            sleep(Duration::from_micros(random % backoff.advance().as_micros() as u64)).await;
        }
    }

    /// Reads many keys concurrently. They are not read at one instant.
    pub fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> AskBatch<Option<Versioned<T>>, StoreError> {
        let requests = keys.into_iter().map(|key| {
            let scope = self.scope.clone();
            let entity = self.scope.entity(key.as_ref());
            (None, async move { read::get::<T>(&scope, &entity?).await }.boxed())
        });
        AskBatch::new(requests, |_| CommitStatus::None)
    }

    /// Saves many values concurrently. Each succeeds or fails on its own.
    pub fn save_many(
        &self,
        entries: impl IntoIterator<Item = (impl AsRef<str>, T)>,
    ) -> AskBatch<Version, StoreError> {
        self.write_many(entries.into_iter().map(|(key, value)| self.save(key.as_ref(), value)))
    }

    /// Deletes many keys concurrently. Each succeeds or fails on its own.
    pub fn delete_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> AskBatch<bool, StoreError> {
        self.write_many(keys.into_iter().map(|key| self.delete(key.as_ref())))
    }

    /// Sends many writes that have conditions or other options. Each succeeds or fails on its own.
    pub fn write_many<R: 'static>(
        &self,
        writes: impl IntoIterator<Item = StoreWrite<R>>,
    ) -> AskBatch<R, StoreError> {
        let request = |it: StoreWrite<R>| (it.write.entity.clone().ok(), it.into_future());
        AskBatch::new(writes.into_iter().map(request), StoreError::commit_status)
    }

    /// Starts a transaction, whose writes take effect together or not at all.
    pub fn transaction(&self) -> StoreTransaction {
        StoreTransaction::new(self.scope.clone())
    }

    /// Returns a page of up to `limit` (1 to 10,000) keys that start with `prefix`, with their
    /// values. Pass the page's [`next`](StorePage::next) as `after` until it is `None`.
    ///
    /// The order is stable but **not sorted**, and each key that exists throughout is returned once.
    /// Like [`Node::keys`](crate::Node::keys), a complete listing scans the entities of all kinds. It
    /// does not use the cache. A page ends early once its values have 64 MiB.
    ///
    /// # Errors
    ///
    /// Fails like [`get`](Self::get). It is always safe to request the same page again.
    pub async fn list(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<StorePage<Versioned<T>>, StoreError> {
        list::values(&self.scope, list::candidates(&self.scope, prefix, after, limit).await?).await
    }

    /// Lists keys like [`list`](Self::list), with their versions instead of their values.
    ///
    /// # Errors
    ///
    /// See [`list`](Self::list).
    pub async fn keys(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<StorePage<Version>, StoreError> {
        list::versions(&self.scope, list::candidates(&self.scope, prefix, after, limit).await?)
            .await
    }

    /// Returns a query for the saves and deletions of this type of value, for an event stream or
    /// a projection.
    #[must_use]
    pub fn changes() -> EventQuery<StoreEvent<T>> {
        EventQuery::of::<StoreEntity<T>>().tag(CHANGE_TAG)
    }

    /// Returns a handle whose [`get`](Self::get) and [`get_many`](Self::get_many) use a new cache in
    /// this process. Its clones share the cache, so create it once.
    ///
    /// - A write through the returned handle is visible to its next read.
    /// - Other writes invalidate the key through the change stream, usually within milliseconds.
    /// - If the stream stalls, values are served for at most
    ///   [`max_staleness`](CacheOptions::max_staleness). Reads then go to the owner, and fail if it
    ///   cannot be reached.
    /// - No value is ever served for longer than its [`ttl`](CacheOptions::ttl).
    ///
    /// # Errors
    ///
    /// Fails like [`list`](Self::list) if a shard is unavailable or a key cannot be preloaded.
    pub async fn cached(&self, options: CacheOptions) -> Result<Self, StoreError> {
        let changes = Self::changes().tenant(&self.scope.tenant).filter();
        let cache =
            Cache::start(&*self.scope.backend, changes, &options).await.map_err(not_started)?;
        let table = cache.table.clone();
        let store = Self::of(Scope { cache: Some(Arc::new(cache)), ..Scope::clone(&self.scope) });
        for prefix in &options.preload {
            let mut after = None;
            while table.free_entries() > 0 {
                let limit = table.free_entries().min(PRELOAD_KEYS);
                let page = list::candidates(&store.scope, prefix, after.as_deref(), limit).await?;
                let keys: Vec<String> = page.entries.into_iter().map(|(key, _)| key).collect();
                // Small groups bound the memory that large values take.
                for group in keys.chunks(16) {
                    if table.free_entries() == 0 {
                        break;
                    }
                    store.get_many(group).await.into_iter().try_for_each(|read| read.map(drop))?;
                }
                after = page.next;
                if after.is_none() {
                    break;
                }
            }
        }
        Ok(store)
    }

    /// Returns the counters of the handle's cache, if it has one.
    #[must_use]
    pub fn cache_stats(&self) -> Option<CacheStats> {
        self.scope.cache.as_ref().map(|cache| cache.table.stats())
    }
}

fn not_started(error: QueryError) -> AskError {
    match error {
        QueryError::Failed(error) => error,
        QueryError::Unavailable { shard, reason } => AskError::Unavailable { shard, reason },
        other => AskError::unavailable(ShardId(0), other),
    }
}
