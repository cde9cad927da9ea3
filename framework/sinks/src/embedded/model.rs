//! The application's handle for a read model.

use std::{ops::Deref, sync::Arc, time::Duration};

use duractor::{projection::SinkError, tenant::Tenant};
use tokio::time::sleep;

use super::{
    error::{ReadError, Result},
    reader::{POLL_INTERVAL, Reader},
    rows::Rows,
    sink::EmbeddedSink,
    view::View,
};

const DEFAULT_BUILD_TIMEOUT: Duration = Duration::from_secs(2);

/// One node's copy of a read model. It creates the sinks of a projection's versions, and reads the
/// active one. Cheap to clone.
///
/// It dereferences to the [`Reader`] of the default tenant.
#[derive(Clone)]
pub struct ReadModel(Reader);

impl ReadModel {
    /// Creates a handle. The file is opened in the node's data directory when the projection starts.
    #[must_use]
    pub fn new() -> Self {
        let build_timeout = DEFAULT_BUILD_TIMEOUT;
        Self(Reader {
            versions: Arc::default(),
            tenant: Tenant::DEFAULT,
            build_timeout,
            allows_incomplete: false,
        })
    }

    /// Creates the sink of one version. `handler` is called for each event, in order for each
    /// entity, on a thread that may block.
    ///
    /// It runs on every node, and again after a crash, so it must depend only on the event and the
    /// rows, and must have no other effects. To reject an event, return [`SinkError::rejected`].
    pub fn sink<V>(
        &self,
        handler: impl Fn(&mut Rows<'_>, V) -> Result<(), SinkError> + Send + Sync + 'static,
    ) -> EmbeddedSink<V> {
        EmbeddedSink::new(self.0.versions.clone(), Arc::new(handler))
    }

    /// Sets how long a read through this handle waits for a build before it fails with
    /// [`ReadError::Building`]. Defaults to 2 s.
    #[must_use]
    pub fn build_timeout(self, build_timeout: Duration) -> Self {
        Self(Reader { build_timeout, ..self.0 })
    }

    /// Makes reads through this handle return the rows that exist so far during a build, instead of
    /// waiting for it, and those of a read model that [lacks deleted events](ReadError::Incomplete).
    #[must_use]
    pub fn allow_incomplete(self) -> Self {
        Self(Reader { allows_incomplete: true, ..self.0 })
    }

    /// Waits until the read model is built and can be read, without a time limit.
    ///
    /// # Errors
    ///
    /// Returns [`ReadError::Unavailable`] if the file cannot be used or the node has shut down, and
    /// [`ReadError::Incomplete`] if reads through this handle fail with it.
    pub async fn wait_built(&self) -> Result<()> {
        let reader = Reader { allows_incomplete: false, ..self.0.clone() };
        loop {
            match reader.version() {
                Err(ReadError::Building { .. }) => sleep(POLL_INTERVAL).await,
                Err(ReadError::Incomplete) if self.0.allows_incomplete => return Ok(()),
                result => return result.map(drop),
            }
        }
    }

    /// Returns a reader that sees only this tenant's rows and totals.
    #[must_use]
    pub fn tenant(&self, tenant: Tenant) -> Reader {
        Reader { tenant, ..self.0.clone() }
    }

    /// Returns the named tenants that have rows, in order.
    ///
    /// # Errors
    ///
    /// Fails like [`Reader::read`].
    pub async fn tenants(&self) -> Result<Vec<Tenant>> {
        self.read(View::tenants).await
    }
}

impl Default for ReadModel {
    fn default() -> Self {
        Self::new()
    }
}

impl Deref for ReadModel {
    type Target = Reader;

    fn deref(&self) -> &Reader {
        &self.0
    }
}
