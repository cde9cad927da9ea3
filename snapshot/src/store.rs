//! [`RedbSnapshots`], a snapshot store backed by a single redb file.
//!
//! ```text
//! save, delete ─▶ queue ─▶ one worker ─▶ one transaction for all queued calls ─▶ two fsyncs ─▶ replies
//! load ─────────────────▶ one range scan of the table
//! ```
//! If the file fits in the cache, loads run on the calling thread. They take a few microseconds,
//! which is less than the cost of offloading them, and loads are all that recovering many entities
//! needs. Loads that may block on the disk are offloaded, unless a filter in memory shows that the
//! entity has no snapshot.

use std::{
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
};

use duractor_journal::{
    EntityId, Env,
    encryption::{KeyUsage, Keyring},
    wait::Boxed,
};
use futures_util::future::{self, BoxFuture};
use redb::ReadableDatabase;
use tokio::sync::{mpsc, oneshot};

use crate::{
    error::SnapshotError,
    file::StoreLocation,
    port::{Criteria, Keep, Retention, Saved, Snapshot, SnapshotStore, check_sizes},
    tables,
    worker::{CALL_OVERHEAD_BYTES, Call, File, ReplySender, SnapshotOptions, StoreContext, Worker},
};

/// A snapshot store backed by a single redb file.
///
/// # Examples
///
/// ```no_run
/// # async fn example() -> Result<(), duractor_snapshot::SnapshotError> {
/// use duractor_journal::Env;
/// use duractor_snapshot::{RedbSnapshots, SnapshotOptions};
/// let env = Env::production();
/// let store = RedbSnapshots::open("data/snapshots.redb", SnapshotOptions::default(), env).await?;
/// # Ok(())
/// # }
/// ```
pub struct RedbSnapshots {
    inner: Arc<StoreInner>,
    env: Env,
}

struct StoreInner {
    shared: Arc<StoreContext>,
    queue: mpsc::UnboundedSender<Call>,
    path: PathBuf,
}

impl RedbSnapshots {
    /// Opens the store at `path`, creating the file and its directory if necessary.
    ///
    /// Reads and verifies every page unless [`verify_on_open`](SnapshotOptions::verify_on_open) is
    /// disabled and the store was closed cleanly.
    ///
    /// # Errors
    ///
    /// Returns [`SnapshotError::Locked`] if another process has the store open. Also fails on a
    /// file system error or an unsupported file version. A damaged file is an error only with
    /// [`OnDamage::Refuse`](crate::OnDamage::Refuse).
    pub async fn open(
        path: impl Into<PathBuf>,
        options: SnapshotOptions,
        env: Env,
    ) -> Result<Arc<Self>, SnapshotError> {
        Self::open_boxed(path.into(), options, None, env).await
    }

    /// Like [`open`](Self::open), but encrypts the store if there is a keyring. A file that is
    /// unencrypted, or is encrypted under another than the current key, is rewritten in the
    /// background. Saves wait meanwhile.
    ///
    /// # Errors
    ///
    /// Also returns [`SnapshotError::Encryption`] if the file's key is missing.
    pub async fn open_with_keyring(
        path: impl Into<PathBuf>,
        options: SnapshotOptions,
        keyring: Option<Keyring>,
        env: Env,
    ) -> Result<Arc<Self>, SnapshotError> {
        Self::open_boxed(path.into(), options, keyring, env).await
    }

    #[inline(never)]
    fn open_boxed(
        path: PathBuf,
        options: SnapshotOptions,
        keyring: Option<Keyring>,
        env: Env,
    ) -> Boxed<'static, Result<Arc<Self>, SnapshotError>> {
        Boxed::new(async move {
            let place = StoreLocation {
                disk: env.disk.clone(),
                path: path.clone(),
                cache_bytes: options.cache_bytes,
                on_damage: options.on_damage,
                verify_on_open: options.verify_on_open,
                keyring,
            };
            let opened = env.offload(move || {
                let lock = place.lock()?;
                let file = place.open(false)?;
                Ok((place, lock, file))
            });
            let (place, lock, file) = opened.await.unwrap_or(Err(SnapshotError::Closed))?;
            let shared = Arc::new(StoreContext::new(file, &options));
            let (queue, calls) = mpsc::unbounded_channel();
            let worker = Worker::new(shared.clone(), place, options);
            env.offload.worker("duractor-snapshots", Box::pin(worker.run(calls, lock)));
            let inner = Arc::new(StoreInner { shared, queue, path });
            Ok(Arc::new(Self { inner, env }))
        })
    }

    /// Returns each entity that has snapshots once, in unspecified order.
    ///
    /// This scans the whole file on the calling thread. Use it for maintenance, while the store is
    /// otherwise idle.
    ///
    /// # Errors
    ///
    /// - [`SnapshotError::Closed`] if the store was shut down.
    /// - [`SnapshotError::Damaged`] if the file fails verification.
    /// - The error from the last attempt to reopen the file, if that attempt failed.
    pub fn entities(&self) -> Result<Vec<EntityId>, SnapshotError> {
        let StoreInner { shared, path, .. } = &*self.inner;
        if shared.closed.load(Ordering::Acquire) {
            return Err(SnapshotError::Closed);
        }
        match &*shared.file() {
            File::Open(file) => file.with(tables::entities).map_err(|fault| {
                SnapshotError::Damaged { path: path.clone(), reason: fault.to_string() }
            }),
            File::Broken(error) => Err(error.clone()),
        }
    }

    fn queue_save(
        &self,
        snapshots: Vec<Snapshot>,
        retention: Retention,
        may_wait: bool,
    ) -> BoxFuture<'static, Result<Vec<Saved>, SnapshotError>> {
        let bytes = CALL_OVERHEAD_BYTES
            + snapshots.iter().map(|s| s.state.len() + CALL_OVERHEAD_BYTES).sum::<usize>();
        if let Err(error) = check_sizes(&snapshots).and_then(|()| self.inner.shared.reserve(bytes))
        {
            return Box::pin(future::ready(Err(error)));
        }
        self.call(|reply| Call::Save { snapshots, keep: retention, bytes, may_wait, reply })
    }

    /// Queues a call for the worker and returns a future that resolves to its result.
    fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(ReplySender<T>) -> Call,
    ) -> BoxFuture<'static, Result<T, SnapshotError>> {
        let StoreInner { shared, queue, .. } = &*self.inner;
        let (sender, reply) = oneshot::channel();
        let accepted = !shared.closed.load(Ordering::Acquire) && queue.send(call(sender)).is_ok();
        Box::pin(async move {
            if !accepted {
                return Err(SnapshotError::Closed);
            }
            // A worker that exits without replying may have been executing the call.
            reply.await.unwrap_or_else(|_| {
                Err(SnapshotError::FailedUnderWay { cause: "snapshot store worker exited".into() })
            })
        })
    }
}

impl StoreInner {
    fn load(
        &self,
        entity: &EntityId,
        criteria: Criteria,
    ) -> Result<Option<Snapshot>, SnapshotError> {
        if self.shared.closed.load(Ordering::Acquire) {
            return Err(SnapshotError::Closed);
        }
        if !self.shared.any.load(Ordering::Acquire) {
            return Ok(None);
        }
        let opened = self.shared.opened.load(Ordering::Acquire);
        let (found, had_read_errors) = match &*self.shared.file() {
            File::Open(file) => {
                let found = file.with(|db| tables::load(db, entity, criteria));
                (found, file.paged.read_errors() > 0)
            }
            File::Broken(error) => {
                if matches!(error, SnapshotError::Io { .. } | SnapshotError::DiskFull { .. }) {
                    self.reopen(opened);
                }
                return Err(error.clone());
            }
        };
        // A failed store is never reopened. Any snapshot found is then usable, because no later
        // event has been deleted.
        let has_failed = self.shared.failed.load(Ordering::Acquire);
        let reason = match found {
            // An unreadable page hides keys, and keeps hiding them from redb's cache, so a newer
            // snapshot may exist.
            Ok(found) if had_read_errors && !(has_failed && found.snapshot.is_some()) => {
                "a page could not be read".to_owned()
            }
            Ok(found) => {
                self.shared.damaged.fetch_add(found.damaged, Ordering::Relaxed);
                return Ok(found.snapshot);
            }
            Err(fault) => fault.to_string(),
        };
        self.shared.damaged.fetch_add(1, Ordering::Relaxed);
        tables::report(entity, &reason);
        // The snapshot may exist even though it is currently unreadable.
        self.reopen(opened);
        Err(SnapshotError::Io { doing: "reading", path: self.path.clone(), message: reason })
    }

    /// Asks the worker to reopen and verify the file, unless the reopen count has advanced past
    /// `opened`.
    fn reopen(&self, opened: u64) {
        // Sending fails if the store is closed.
        let _ = self.queue.send(Call::Reopen { opened });
    }
}

impl SnapshotStore for RedbSnapshots {
    fn save(
        &self,
        snapshots: Vec<Snapshot>,
        retention: Retention,
    ) -> BoxFuture<'static, Result<Vec<Saved>, SnapshotError>> {
        self.queue_save(snapshots, retention, false)
    }

    fn save_batched(
        &self,
        snapshots: Vec<Snapshot>,
        retention: Retention,
    ) -> BoxFuture<'static, Result<Vec<Saved>, SnapshotError>> {
        self.queue_save(snapshots, retention, true)
    }

    fn load(
        &self,
        entity: &EntityId,
        criteria: Criteria,
    ) -> BoxFuture<'static, Result<Option<Snapshot>, SnapshotError>> {
        let shared = &self.inner.shared;
        if shared.presence.excludes(entity) && !shared.closed.load(Ordering::Acquire) {
            return Box::pin(future::ready(Ok(None)));
        }
        if !self.inner.shared.exceeds_cache() {
            return Box::pin(future::ready(self.inner.load(entity, criteria)));
        }
        let (inner, entity) = (self.inner.clone(), entity.clone());
        let loaded = self.env.offload(move || inner.load(&entity, criteria));
        Box::pin(async move { loaded.await.unwrap_or(Err(SnapshotError::Closed)) })
    }

    fn delete(
        &self,
        entity: &EntityId,
        criteria: Criteria,
    ) -> BoxFuture<'static, Result<u64, SnapshotError>> {
        if let Err(error) = self.inner.shared.reserve(CALL_OVERHEAD_BYTES) {
            return Box::pin(future::ready(Err(error)));
        }
        self.call(|reply| Call::Delete { entity: entity.clone(), criteria, reply })
    }

    /// Copies the kept snapshots to a new file, which needs disk space for them. Loads continue
    /// meanwhile, and saves wait.
    fn purge(&self, keep: Keep) -> BoxFuture<'static, Result<(), SnapshotError>> {
        self.call(|reply| Call::Purge { keep, reply })
    }

    fn damaged(&self) -> u64 {
        self.inner.shared.damaged.load(Ordering::Relaxed)
    }

    fn cached_bytes(&self) -> u64 {
        let File::Open(file) = &*self.inner.shared.file() else { return 0 };
        file.with(|db| Ok(db.cache_stats().used_bytes() as u64)).unwrap_or(0)
    }

    fn key_usage(&self) -> Vec<KeyUsage> {
        let shared = &self.inner.shared;
        let bytes = shared.file_bytes.load(Ordering::Relaxed);
        match &*shared.file() {
            File::Open(file) => vec![KeyUsage::file(file.stored.master(), bytes)],
            File::Broken(_) => Vec::new(),
        }
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        let (tx, rx) = oneshot::channel();
        self.inner.shared.closed.store(true, Ordering::Release);
        let sent = self.inner.queue.send(Call::Shutdown { reply: tx });
        Box::pin(async move {
            if sent.is_ok() {
                // An error means that the worker has already exited.
                let _ = rx.await;
            }
        })
    }
}
