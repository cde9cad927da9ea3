//! One version of a read model on one node: opening it, and writing its changes to the file.
//!
//! Batches never wait for the file. A *round* writes the changes of all shards in one durable
//! transaction, or copies the file, while further batches accumulate in memory.

use std::{
    mem,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use duractor::{Env, encryption::KeyUsage, projection::Worker};
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::{OwnedMutexGuard, Semaphore},
    time::Instant,
};

use super::{
    directory::{Directory, Kind},
    error::{ReadError, Result},
    layout::Origin,
    schema::Schema,
    state::State,
    writer::{Site, Writer},
};

/// Changes of this size start a round, and batches wait at twice the size.
const ROUND_BYTES: usize = 16 << 20;
/// The delay before a failed change of the key is retried.
const REKEY_DELAY: Duration = Duration::from_secs(10);
/// The number of shards whose batches are handled at once. Each handling thread keeps megabytes in
/// the allocator, and takes processor time from commands.
const MAX_BATCHES: usize = 4;
const STOPPED: &str = "the node has shut down";

pub(super) struct Store {
    pub(super) env: Env,
    pub(super) site: Site,
    /// Has [`MAX_BATCHES`] permits.
    pub(super) batches: Semaphore,
    /// Makes the shards that share a root, and therefore its rows, apply batches in turn.
    pub(super) partitions: Vec<tokio::sync::Mutex<()>>,
    name: &'static str,
    state: Mutex<State>,
    /// A blocking job holds this, so that it stays locked if the caller is cancelled.
    writer: Arc<tokio::sync::Mutex<Writer>>,
    /// The version that was active when this one started.
    first_active: OnceLock<u32>,
    is_active: AtomicBool,
    is_closed: AtomicBool,
}

impl Store {
    pub(super) fn new(worker: &Worker, schema: Arc<Schema>, cache_bytes: usize) -> Self {
        let env = worker.env().clone();
        let directory = Directory { disk: env.disk.clone(), path: worker.local_dir() };
        let version = worker.version();
        let keyring = worker.keyring().cloned();
        let site = Site { directory, version, keyring, cache_bytes, schema };
        Self {
            env,
            state: Mutex::new(State::new()),
            writer: Arc::new(Writer::new(site.clone()).into()),
            site,
            batches: Semaphore::new(MAX_BATCHES),
            partitions: (0..worker.shard_map().initial()).map(|_| Default::default()).collect(),
            name: worker.name(),
            first_active: OnceLock::new(),
            is_active: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn is_active(&self) -> bool {
        self.is_active.load(SeqCst)
    }

    pub(super) fn is_running(&self) -> bool {
        !self.is_closed.load(SeqCst)
    }

    pub(super) fn is_for(&self, worker: &Worker) -> bool {
        (self.name, self.site.version) == (worker.name(), worker.version())
            && self.site.directory.path.starts_with(worker.data_dir())
    }

    pub(super) fn key_usage(&self) -> Option<KeyUsage> {
        let file = self.state().snapshot().ok()?.base.file.clone();
        Some(KeyUsage::file(file.redb.master(), file.redb.bytes()))
    }

    /// Opens the file, unless it is open and usable.
    pub(super) async fn open(self: &Arc<Self>, worker: &Worker) -> Result<()> {
        let log_id = worker.storage_id().unwrap_or(0);
        let lineage = worker.lineage().number();
        let origin = Origin { log_id, lineage, shards: worker.shard_map().initial() };
        let is_open = move |it: &Self| it.state().snapshot().is_ok_and(|it| it.origin == origin);
        if is_open(self) {
            return Ok(());
        }
        self.with_writer(move |store, writer| {
            if is_open(store) {
                return Ok(());
            }
            if !store.is_running() {
                return Err(ReadError::unavailable("this version no longer runs"));
            }
            store.state().restart(Err(ReadError::Building { built: 0 }));
            let mut opened = store.remove_older().and_then(|()| writer.open(origin));
            if let Ok(snapshot) = &mut opened
                && mem::replace(&mut writer.was_open, true)
            {
                // Changes that readers have seen may be lost.
                for shard in &mut snapshot.shards {
                    Arc::make_mut(shard).progress.is_built = false;
                }
            }
            let result = opened.as_ref().map(drop).map_err(Clone::clone);
            store.state().restart(opened);
            result
        })
        .await
    }

    /// Waits until the changes up to a revision are durable.
    pub(super) async fn flush(self: &Arc<Self>, revision: u64) -> Result<()> {
        if self.state().is_durable(revision)? {
            return Ok(());
        }
        self.with_writer(move |store, writer| {
            let is_durable = store.state().is_durable(revision)?;
            if is_durable { Ok(()) } else { store.round(writer) }
        })
        .await
    }

    /// Starts a round if the changes take much memory or the file needs another key, and waits for
    /// it if they take too much.
    pub(super) async fn maintain(self: &Arc<Self>) -> Result<()> {
        let snapshot = self.state().snapshot()?.clone();
        let bytes = snapshot.layer_bytes();
        let is_rekeyed = self.site.has_current_key(&snapshot.base.file);
        drop(snapshot);
        if bytes >= 2 * ROUND_BYTES {
            let relieve = |store: &Self, writer: &mut Writer| {
                let bytes = store.state().snapshot()?.layer_bytes();
                if bytes >= 2 * ROUND_BYTES { store.round(writer) } else { Ok(()) }
            };
            return self.with_writer(relieve).await;
        }
        if (bytes >= ROUND_BYTES || !is_rekeyed)
            && let Ok(writer) = self.writer.clone().try_lock_owned()
            && (bytes >= ROUND_BYTES
                || writer.failed_at.is_none_or(|at| at.elapsed() > REKEY_DELAY))
        {
            // A failure is reported by the next flush.
            drop(self.offload(writer, Self::round));
        }
        Ok(())
    }

    fn round(&self, writer: &mut Writer) -> Result<()> {
        let round = self.state().begin_round()?;
        let Site { directory, version, .. } = &self.site;
        let has_current_key = self.site.has_current_key(&round.snapshot.base.file);
        let base = if round.purges || !has_current_key || writer.needs_copy {
            // A version that no longer runs cannot remove erased rows or change its key.
            (directory.active())
                .and_then(|active| directory.remove_closed(|it| it != *version && it != active))
                .and_then(|()| writer.copy(&round.snapshot, &round.resets))
        } else {
            writer.update(&round.snapshot)
        };
        writer.failed_at = base.is_err().then(Instant::now);
        let previous = self.state().end_round(&round, base?);
        previous.map(drop)
    }

    /// Makes this version the one that readers see.
    pub(super) async fn activate(self: &Arc<Self>) -> Result<()> {
        self.with_writer(|store, writer| {
            // After a crash, readers must not find this version behind the previous one.
            store.round(writer)?;
            let Site { directory, version, .. } = &store.site;
            let previous = directory.active()?;
            directory.activate(*version)?;
            store.is_active.store(true, SeqCst);
            directory.remove_closed(|it| it < *version || (it == previous && it != *version))
        })
        .await
    }

    /// Returns the active version. If a later one has taken over, removes this version's data.
    pub(super) async fn active_version(self: &Arc<Self>) -> Result<u32> {
        let (directory, version) = (self.site.directory.clone(), self.site.version);
        let active = self.env.offload(move || directory.active()).await.ok_or_else(lost)??;
        // A later version that was active from the start may have been rolled back.
        if active != *self.first_active.get_or_init(|| active) && active > version {
            self.with_writer(move |store, writer| {
                store.shut(writer, "a later version has taken over");
                store.site.directory.remove_closed(|it| it == version)
            })
            .await?;
        } else if active == version {
            self.is_active.store(true, SeqCst);
        }
        Ok(active)
    }

    /// Removes the data that a crash during a takeover has left behind.
    fn remove_older(&self) -> Result<()> {
        let Site { directory, version, .. } = &self.site;
        let is_active = directory.active()? == *version;
        directory.remove_closed(|it| is_active && it < *version)
    }

    /// Writes the remaining changes, and releases the file.
    pub(super) async fn close(self: &Arc<Self>) {
        let closed = self.with_writer(|store, writer| {
            let is_open = store.state().snapshot().is_ok();
            let written = if is_open { store.round(writer) } else { Ok(()) };
            store.shut(writer, STOPPED);
            written
        });
        if let Err(error) = closed.await {
            let path = self.site.directory.file(self.site.version, Kind::Data);
            let path = path.display();
            tracing::warn!(%path, %error, "failed to save a read model; it will catch up later");
        }
    }

    fn shut(&self, writer: &mut Writer, reason: &str) {
        self.is_closed.store(true, SeqCst);
        self.state().restart(Err(ReadError::unavailable(reason)));
        writer.unlock();
    }

    /// Releases the file without writing to it, as soon as no job uses it.
    pub(super) fn abandon(&self) {
        self.is_closed.store(true, SeqCst);
        if let Ok(mut writer) = self.writer.try_lock() {
            self.shut(&mut writer, STOPPED);
        }
    }

    async fn with_writer(
        self: &Arc<Self>,
        job: impl FnOnce(&Self, &mut Writer) -> Result<()> + Send + 'static,
    ) -> Result<()> {
        let writer = self.writer.clone().lock_owned().await;
        self.offload(writer, job).await.ok_or_else(lost)?
    }

    fn offload(
        self: &Arc<Self>,
        mut writer: OwnedMutexGuard<Writer>,
        job: impl FnOnce(&Self, &mut Writer) -> Result<()> + Send + 'static,
    ) -> impl Future<Output = Option<Result<()>>> {
        let store = self.clone();
        self.env.offload(move || {
            let result = job(&store, &mut writer);
            drop(writer);
            if !store.is_running() {
                store.abandon();
            }
            result
        })
    }
}

/// Returns the error for a blocking job that gave no result.
pub(super) fn lost() -> ReadError {
    ReadError::unavailable("a blocking job panicked, or the runtime is shutting down")
}
