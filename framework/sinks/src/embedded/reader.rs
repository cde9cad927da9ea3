//! Reading the active version of a read model.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use duractor::tenant::Tenant;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep};

use super::{
    error::{ReadError, Result},
    query::{Page, Query, Row},
    store::{Store, lost},
    view::View,
    writer::Site,
};

/// How often a reader checks whether the build has finished.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The versions of a read model whose workers have started.
#[derive(Default)]
pub(super) struct Versions(Mutex<BTreeMap<u32, Arc<Store>>>);

impl Versions {
    fn stores(&self) -> MutexGuard<'_, BTreeMap<u32, Arc<Store>>> {
        self.0.lock()
    }

    /// Returns the version that readers see, or else the one that they wait for.
    pub(super) fn current(&self) -> Option<Arc<Store>> {
        let stores = self.stores();
        stores.values().rev().find(|it| it.is_active()).or(stores.values().next_back()).cloned()
    }

    /// Adds a version, and forgets those of a node that has shut down.
    pub(super) fn add(&self, store: Arc<Store>) -> Result<()> {
        let mut stores = self.stores();
        stores.retain(|_, known| known.is_running());
        let Site { directory, version, .. } = &store.site;
        let clashes = |it: &Site| it.directory.path != directory.path || it.version == *version;
        if let Some(other) = stores.values().find(|it| clashes(&it.site)) {
            return Err(ReadError::unavailable(format!(
                "this ReadModel already reads {}; create one for each projection and node",
                other.site.directory.path.display()
            )));
        }
        stores.insert(store.site.version, store);
        Ok(())
    }
}

/// A handle for reading the rows of one tenant. Cheap to clone.
///
/// Reads are local and eventually consistent. To read your own writes, call
/// [`Projections::wait_for`](duractor::projection::Projections::wait_for) first.
#[derive(Clone)]
pub struct Reader {
    pub(super) versions: Arc<Versions>,
    pub(super) tenant: Tenant,
    pub(super) build_timeout: Duration,
    pub(super) allows_incomplete: bool,
}

impl Reader {
    /// Returns an entity's main row of type `R`. `key` does not include the tenant.
    ///
    /// # Errors
    ///
    /// Fails like [`read`](Self::read).
    pub async fn get<R: Row>(&self, kind: &str, key: &str) -> Result<Option<R>> {
        let kind = kind.to_owned();
        let key = key.to_owned();
        self.read(move |view| view.get(&kind, &key)).await
    }

    /// Returns a page of a query's results.
    ///
    /// # Errors
    ///
    /// Fails like [`read`](Self::read).
    pub async fn find<T: Send + 'static, K: 'static>(&self, query: Query<T, K>) -> Result<Page<T>> {
        self.read(move |view| view.find(query)).await
    }

    /// Returns the number of a query's results. See [`View::count`].
    ///
    /// # Errors
    ///
    /// Fails like [`read`](Self::read).
    pub async fn count<T: 'static, K: 'static>(&self, query: Query<T, K>) -> Result<u64> {
        self.read(move |view| view.count(query)).await
    }

    /// Runs several reads on the same state of the same version, on a thread that may block. Use it
    /// for joins, and to choose the row type while two versions are registered.
    ///
    /// # Errors
    ///
    /// - [`ReadError::Building`] if the first build, or a rebuild in place, does not finish within
    ///   the [timeout](super::ReadModel::build_timeout).
    /// - [`ReadError::Incomplete`] if the read model lacks deleted events.
    /// - [`ReadError::Unavailable`] if the file cannot be read or the node has shut down.
    /// - [`ReadError::Undeclared`], [`ReadError::InvalidCursor`] or [`ReadError::InvalidValue`] for
    ///   an invalid query.
    pub async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&View) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let began = Instant::now();
        loop {
            match self.view() {
                Ok((store, view)) => {
                    return store.env.offload(move || read(&view)).await.ok_or_else(lost)?;
                }
                Err(ReadError::Building { .. }) if began.elapsed() < self.build_timeout => {}
                Err(error) => return Err(error),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the version that reads use now, without waiting.
    ///
    /// # Errors
    ///
    /// Returns [`ReadError::Building`], [`ReadError::Incomplete`] or [`ReadError::Unavailable`] if
    /// there is none.
    pub fn version(&self) -> Result<u32> {
        self.view().map(|(_, view)| view.version)
    }

    fn view(&self) -> Result<(Arc<Store>, View)> {
        loop {
            let store = self.active()?;
            let snapshot = match self.allows_incomplete {
                true => store.state().snapshot().cloned(),
                false => store.state().complete(),
            };
            // A version is closed only after the next one has become active.
            if snapshot.is_err() && !Arc::ptr_eq(&store, &self.active()?) {
                continue;
            }
            let (schema, version) = (store.site.schema.clone(), store.site.version);
            let view = View { snapshot: snapshot?, schema, version, tenant: self.tenant.clone() };
            return Ok((store, view));
        }
    }

    fn active(&self) -> Result<Arc<Store>> {
        let stores = self.versions.stores();
        if let Some(active) = stores.values().rev().find(|store| store.is_active()) {
            return Ok(active.clone());
        }
        let newest = stores.values().next_back().map(|store| store.state().complete());
        Err(match newest {
            Some(Err(ReadError::Incomplete)) | None => ReadError::Building { built: 0 },
            Some(Err(error)) => error,
            Some(Ok(snapshot)) => ReadError::Building { built: snapshot.origin.shards },
        })
    }
}
