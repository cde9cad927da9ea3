//! The handle of a cache, and reading from it.

use std::{collections::BTreeMap, fmt, marker::PhantomData, sync::Arc, time::Duration};

use duractor::{EventSourced, storage::ShardId, tenant::Tenant};
use parking_lot::Mutex;
use redis::cmd;

use super::{
    keys::Keys,
    scripts::READ,
    server::{CacheError, Valkey},
};

/// The states of the entities of kind `E`, as JSON. It is both the [`Sink`](duractor::projection::Sink) that
/// keeps them up to date and the handle that reads them. Create it with [`Valkey::cache`].
///
/// An entry is always a state that its entity really had. It can be missing, for example after an
/// eviction, so fall back on the entity. Its next event restores the entry.
pub struct StateCache<E> {
    pub(super) server: Valkey,
    pub(super) name: &'static str,
    pub(super) keys: Keys,
    pub(super) ttl: Option<Duration>,
    /// What this node's workers remember, by version and shard.
    pub(super) workers: Arc<Mutex<BTreeMap<(u32, ShardId), Memory>>>,
    kind: PhantomData<fn() -> E>,
}

/// What a worker remembers between calls.
#[derive(Clone, Copy, Default)]
pub(super) struct Memory {
    /// The number of its latest claim, which fences its own requests that timed out but may still
    /// arrive.
    pub(super) claim: u64,
    /// The position that it last read or wrote.
    pub(super) position: u64,
    /// The active version, as it last read or set it.
    pub(super) seen_active: u32,
    /// Whether the server may have an erasure that not every replica has confirmed.
    pub(super) has_unconfirmed_erasure: bool,
}

/// How many keys the server examines in one step of a scan.
const SCAN_COUNT: u32 = 1_000;

impl Valkey {
    /// Creates a cache whose keys start with `name`, which no other cache on the server may have.
    #[must_use]
    pub fn cache<E: EventSourced>(&self, name: &'static str) -> StateCache<E> {
        let server = self.clone();
        let keys = Keys::new(name);
        StateCache { server, name, keys, ttl: None, workers: Arc::default(), kind: PhantomData }
    }
}

impl<E: EventSourced> StateCache<E> {
    /// Makes each entry expire this long after it was last written. By default, none expires.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl: Some(ttl), ..self }
    }

    /// Returns the cached state of an entity of the default tenant, from the active version.
    ///
    /// # Errors
    ///
    /// - [`CacheError::Unavailable`] if the server does not reply.
    /// - [`CacheError::Decode`] if the entry does not fit the state's type.
    pub async fn get(&self, key: &str) -> Result<Option<E::State>, CacheError> {
        self.read(None, key).await
    }

    /// Returns the cached state of a tenant's entity.
    ///
    /// # Errors
    ///
    /// Fails like [`get`](Self::get).
    pub async fn get_in(&self, tenant: &Tenant, key: &str) -> Result<Option<E::State>, CacheError> {
        self.read((!tenant.is_default()).then(|| tenant.as_str()), key).await
    }

    /// Removes the keys of a version that no longer runs. This scans the whole database.
    ///
    /// # Errors
    ///
    /// Returns [`CacheError::Unavailable`] if the server does not reply. It is safe to call again.
    pub async fn remove_version(&self, version: u32) -> Result<(), CacheError> {
        for pattern in [self.keys.positions(version), self.keys.entries(version)] {
            let mut cursor = Some(0);
            while let Some(keys) = self.scan(&pattern, &mut cursor).await? {
                if !keys.is_empty() {
                    self.server.query::<()>(cmd("UNLINK").arg(keys)).await?;
                }
            }
        }
        Ok(())
    }

    /// Returns the next keys that match a pattern, or `None` at the end. The cursor starts at 0.
    pub(super) async fn scan(
        &self,
        pattern: &str,
        cursor: &mut Option<u64>,
    ) -> Result<Option<Vec<Vec<u8>>>, CacheError> {
        let Some(at) = *cursor else { return Ok(None) };
        let mut scan = cmd("SCAN");
        scan.arg((at, "MATCH", pattern, "COUNT", SCAN_COUNT));
        let (next, keys): (u64, _) = self.server.query(&scan).await?;
        *cursor = Some(next).filter(|next| *next != 0);
        Ok(Some(keys))
    }

    async fn read(&self, tenant: Option<&str>, key: &str) -> Result<Option<E::State>, CacheError> {
        let mut read = READ.key(self.keys.active());
        read.arg(self.keys.around_version(tenant, key));
        let json: Option<Vec<u8>> = self.server.invoke(&read).await?;
        let state = json.map(|json| serde_json::from_slice(&json)).transpose();
        state.map_err(|error| CacheError::Decode(error.to_string()))
    }
}

impl<E> Clone for StateCache<E> {
    fn clone(&self) -> Self {
        let (server, keys, workers) =
            (self.server.clone(), self.keys.clone(), self.workers.clone());
        Self { server, keys, workers, ..*self }
    }
}

impl<E> fmt::Debug for StateCache<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateCache").field("name", &self.name).finish_non_exhaustive()
    }
}
