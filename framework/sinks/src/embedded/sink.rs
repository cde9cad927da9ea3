//! The sink that feeds one version of a read model.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use duractor::{
    encryption::KeyUsage,
    projection::{Batch, Resume, Sink, SinkError, SinkTable, Worker},
    query::{Action, Change},
};
use parking_lot::Mutex;

use super::{
    error::{ReadError, Result},
    layer::absorb,
    query::{Key, Row},
    reader::Versions,
    rows::{EventContext, Rows, Transaction},
    schema::{Index, Schema, Total},
    state::Basis,
    store::{Store, lost},
    table::Table,
};

const DEFAULT_CACHE_BYTES: usize = 32 << 20;

type Handler<V> = dyn Fn(&mut Rows<'_>, V) -> Result<(), SinkError> + Send + Sync;

/// The [`Sink`] of one version of a read model. Create it with
/// [`ReadModel::sink`](super::ReadModel::sink), and declare every row type that its handler uses.
#[must_use = "a sink does nothing until it is registered with a projection"]
pub struct EmbeddedSink<V> {
    handler: Arc<Handler<V>>,
    schema: Schema,
    keeps_deleted: bool,
    cache_bytes: usize,
    versions: Arc<Versions>,
    store: Mutex<Option<Arc<Store>>>,
}

impl<V> EmbeddedSink<V> {
    pub(super) fn new(versions: Arc<Versions>, handler: Arc<Handler<V>>) -> Self {
        Self {
            handler,
            schema: Schema::default(),
            keeps_deleted: false,
            cache_bytes: DEFAULT_CACHE_BYTES,
            versions,
            store: Mutex::default(),
        }
    }

    /// Declares a row type. Indexes and totals declare theirs too.
    pub fn table<R: Row>(mut self) -> Self {
        self.schema.add_table::<R>();
        self
    }

    /// Declares an index.
    pub fn index<R: Row, K: Key>(mut self, index: Index<R, K>) -> Self {
        self.schema.add_index(index);
        self
    }

    /// Declares a total.
    pub fn total<R: Row, K: Key>(mut self, total: Total<R, K>) -> Self {
        self.schema.add_total(total);
        self
    }

    /// Keeps the rows of deleted entities. Those of erased entities are always removed.
    pub fn keep_deleted(mut self) -> Self {
        self.keeps_deleted = true;
        self
    }

    /// Sets the size of the file's page cache. Defaults to 32 MiB.
    pub fn cache_bytes(mut self, bytes: usize) -> Self {
        self.cache_bytes = bytes;
        self
    }

    fn store(&self, worker: &Worker) -> Result<Arc<Store>> {
        let mut slot = self.store.lock();
        if let Some(store) = &*slot {
            return match store.is_for(worker) {
                true => Ok(store.clone()),
                false => Err(ReadError::unavailable(
                    "the sink is in use; create one for each projection, version and node",
                )),
            };
        }
        if let Some(name) = self.schema.duplicate {
            return Err(ReadError::unavailable(format!("the sink declares {name:?} twice")));
        }
        let store = Arc::new(Store::new(worker, Arc::new(self.schema.clone()), self.cache_bytes));
        self.versions.add(store.clone())?;
        Ok(slot.insert(store).clone())
    }

    async fn opened(&self, worker: &Worker) -> Result<Arc<Store>> {
        let store = self.store(worker)?;
        store.open(worker).await?;
        Ok(store)
    }
}

impl<V> Drop for EmbeddedSink<V> {
    fn drop(&mut self) {
        // The node ended without a shutdown.
        if let Some(store) = self.store.lock().take() {
            store.abandon();
        }
    }
}

impl<V: Send + 'static> Sink<V> for EmbeddedSink<V> {
    fn allows_late_flush(&self) -> bool {
        true
    }

    fn is_local(&self) -> bool {
        true
    }

    async fn resume(&self, worker: &Worker) -> Result<Resume, SinkError> {
        let store = self.opened(worker).await?;
        let position = store.state().claim(worker)?;
        store.maintain().await?;
        Ok(Resume::After(position))
    }

    async fn apply(&self, batch: Batch<V>, worker: &Worker) -> Result<(), SinkError> {
        let store = self.store(worker)?;
        store.maintain().await?;
        let root = worker.shard_map().root(worker.shard());
        let _partition = store.partitions[usize::from(root.0)].lock().await;
        let _turn = store.batches.acquire().await;
        let basis = store.state().begin(worker, batch.after)?;
        let (store, handler) = (store.clone(), self.handler.clone());
        let keeps_deleted = self.keeps_deleted;
        let job = move || apply(&store, &basis, batch, &*handler, keeps_deleted);
        worker.env().offload(job).await.ok_or_else(lost)?
    }

    async fn flush(&self, worker: &Worker) -> Result<(), SinkError> {
        let store = self.store(worker)?;
        let revision = store.state().revision_of(worker)?;
        Ok(store.flush(revision).await?)
    }

    async fn reset(&self, worker: &Worker) -> Result<(), SinkError> {
        let store = self.opened(worker).await?;
        let revision = store.state().request_reset(worker)?;
        Ok(store.flush(revision).await?)
    }

    async fn activate(&self, worker: &Worker) -> Result<(), SinkError> {
        Ok(self.opened(worker).await?.activate().await?)
    }

    async fn active_version(&self, worker: &Worker) -> Result<Option<u32>, SinkError> {
        Ok(Some(self.store(worker)?.active_version().await?))
    }

    async fn close(&self) {
        let store = self.store.lock().take();
        if let Some(store) = store {
            store.close().await;
        }
    }

    fn key_usage(&self) -> Vec<KeyUsage> {
        self.store.lock().iter().filter_map(|store| store.key_usage()).collect()
    }

    fn tables(&self) -> Vec<Arc<dyn SinkTable>> {
        let own = self.store.lock().clone();
        let current = self.versions.current().zip(own).filter(|(it, own)| Arc::ptr_eq(it, own));
        let Some((store, _)) = current else { return Vec::new() };
        let table = |(space, path, shape)| -> Arc<dyn SinkTable> {
            Arc::new(Table { store: store.clone(), space, path, shape })
        };
        self.schema.row_types().map(table).collect()
    }
}

/// Runs the handler for a batch, and makes the result visible.
fn apply<V>(
    store: &Store,
    basis: &Basis,
    Batch { through, changes, .. }: Batch<V>,
    handler: &Handler<V>,
    keeps_deleted: bool,
) -> Result<(), SinkError> {
    let shard = basis.root;
    let mut layers = basis.snapshot.shard(shard)?.layers.clone();
    let mut transaction =
        Transaction::new(basis.snapshot.clone(), store.site.schema.clone(), shard);
    let erases = changes.iter().any(|change| matches!(change.action, Action::Erased));
    let handle = |Change { entity, seq, timestamp, metadata, action, .. }| match action {
        Action::Event(event) => {
            let context = &EventContext { entity, seq, timestamp, metadata };
            handler(&mut Rows { transaction: &mut transaction, context, part: None }, event)
        }
        Action::Deleted if keeps_deleted => Ok(()),
        Action::Deleted | Action::Erased => Ok(transaction.remove_entity(&entity)?),
    };
    let handled = catch_unwind(AssertUnwindSafe(|| changes.into_iter().try_for_each(handle)));
    // If the file failed, the event is not at fault, whatever the handler made of the error.
    basis.snapshot.base.file.check()?;
    handled.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("unknown");
        Err(SinkError::rejected(format!("the handler panicked: {text}")))
    })?;
    let new = absorb(&mut layers, transaction.into_layer(), basis.frozen);
    Ok(store.state().commit(basis, (layers, new), through, erases)?)
}
