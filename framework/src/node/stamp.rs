//! The stamp that ties a standalone node's snapshot store to its log.
//!
//! A snapshot is the only copy of a state once its events are deleted, and a standalone node has no
//! peer to fetch it from. The node therefore must notice a file that is missing, older or another
//! log's.
//!
//! The stamp is a snapshot of a reserved entity. Its state is the log's id, and its sequence number
//! rises whenever the node starts or stops. The file `snapshots-stamp` repeats that number
//! afterwards. The log's deletions are scanned only if the store does not reach it.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use duractor_journal::{EntityId, Env, Journal, Seq, ShardId, disk::Disk};
use duractor_snapshot::{Criteria, Retention, Snapshot, SnapshotError, SnapshotStore};
use futures_util::{FutureExt, StreamExt, future::BoxFuture};
use tokio::time::timeout;

use crate::{
    cluster::{
        SNAPSHOTS,
        data_dir::{audit, files::write_atomically, identity::read_number},
    },
    runtime::{error::NodeError, service::Service},
};

const FILE: &str = "snapshots-stamp";
/// The file with which an operator lets the node start once although snapshots are lost.
const ACCEPT: &str = "accept-lost-snapshots";
/// How long the node waits for a stamp. Saves wait while the store is being encrypted.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The stamp of a store.
pub(super) struct Stamp {
    dir: PathBuf,
    env: Env,
    snapshots: Arc<dyn SnapshotStore>,
    entity: EntityId,
    log_id: Bytes,
    number: AtomicU64,
}

/// Returns whether a data directory has no snapshot store.
pub(super) async fn is_missing(dir: &Path, env: &Env) -> bool {
    !files(dir, env).await.iter().any(|name| name == SNAPSHOTS)
}

async fn files(dir: &Path, env: &Env) -> Vec<String> {
    blocking(dir, env, |disk, dir| disk.list(dir)).await.unwrap_or_default()
}

async fn blocking<T: Send + 'static>(
    dir: &Path,
    env: &Env,
    job: impl FnOnce(&dyn Disk, &Path) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let disk = env.disk.clone();
    let dir = dir.to_owned();
    env.offload(move || job(&*disk, &dir)).await.unwrap_or(Err(io::ErrorKind::Interrupted.into()))
}

impl Stamp {
    /// Checks that the store belongs to the log and covers its deletions, and stamps it. A store
    /// that is damaged or cannot be read never stops the node.
    ///
    /// A journal without an id gets no stamp, and cannot use a store that has one. After an error,
    /// the store is shut down. It is removed again if it `is_new`.
    pub(super) async fn check(
        journal: &dyn Journal,
        snapshots: Arc<dyn SnapshotStore>,
        (dir, is_new): (&Path, bool),
        env: &Env,
    ) -> Result<Option<Self>, NodeError> {
        let stamp = Self {
            dir: dir.to_owned(),
            env: env.clone(),
            snapshots,
            entity: EntityId::new("duractor.stamp", "log")?,
            log_id: journal.storage_id().into_iter().flat_map(u64::to_le_bytes).collect(),
            number: AtomicU64::new(0),
        };
        if let Err(error) = stamp.compare(journal, is_new).await {
            stamp.snapshots.shutdown().await;
            if is_new {
                let _ = blocking(dir, env, |disk, dir| disk.remove(&dir.join(SNAPSHOTS))).await;
            }
            return Err(error);
        }
        Ok(journal.storage_id().map(|_| stamp))
    }

    async fn compare(&self, journal: &dyn Journal, is_new: bool) -> Result<(), NodeError> {
        let Self { dir, env, .. } = self;
        let path = dir.join(SNAPSHOTS);
        let read = |disk: &dyn Disk, dir: &Path| read_number(disk, &dir.join(FILE));
        let expected = blocking(dir, env, read).await.ok().flatten().unwrap_or(0);
        self.number.store(expected, Ordering::Relaxed);
        let Ok(found) = self.snapshots.load(&self.entity, Criteria::ALL).await else {
            return Ok(());
        };
        if found.as_ref().is_some_and(|found| found.state != self.log_id) {
            return Err(SnapshotError::Foreign { path }.into());
        }
        if self.log_id.is_empty() {
            return Ok(());
        }
        let number = found.map_or(0, |found| found.seq.0);
        self.number.fetch_max(number, Ordering::Relaxed);
        let names = files(dir, env).await;
        let is_accepted = names.iter().any(|name| name == ACCEPT);
        // Salvaging a damaged store may lose the stamp, and reports its losses itself.
        let damaged = format!("{SNAPSHOTS}.damaged-");
        let is_salvaged = number == 0 && names.iter().any(|name| name.starts_with(&damaged));
        if (is_new || (number < expected && !is_salvaged))
            && !planted!(LostSnapshotsAccepted)
            && let Some(entity) = self.first_uncovered(journal).await
        {
            if !is_accepted {
                return Err(SnapshotError::Outdated { path, entity }.into());
            }
            let line = format!("starting without the snapshots of {SNAPSHOTS}, as {ACCEPT} asks");
            tracing::error!("{line}; the entities that need them will be quarantined");
            let job_env = env.clone();
            let record = move |_: &dyn Disk, dir: &Path| Ok(audit::write(&job_env, dir, &line));
            blocking(dir, env, record).await.unwrap_or(Ok(()))?;
        }
        self.renew().await;
        if is_accepted {
            let _ = blocking(dir, env, |disk, dir| disk.remove(&dir.join(ACCEPT))).await;
        }
        Ok(())
    }

    /// Returns an entity whose deleted events no snapshot covers.
    async fn first_uncovered(&self, journal: &dyn Journal) -> Option<EntityId> {
        for shard in (0..journal.shards()).map(ShardId) {
            let mut chunks = journal.deletions(shard);
            while let Some(Ok(chunk)) = chunks.next().await {
                for (entity, deleted_to) in chunk {
                    let covering = Criteria::between(deleted_to, Seq::MAX);
                    if let Ok(None) = self.snapshots.load(&entity, covering).await {
                        return Some(entity);
                    }
                }
            }
        }
        None
    }

    /// Raises the stamp, so that earlier copies of the store can be recognized.
    async fn renew(&self) {
        let number = self.number.fetch_add(1, Ordering::Relaxed).saturating_add(1);
        let stamp = Snapshot {
            entity: self.entity.clone(),
            seq: Seq(number),
            timestamp: self.env.clock.now(),
            schema_version: 1,
            state: self.log_id.clone(),
        };
        let saved = timeout(SAVE_TIMEOUT, self.snapshots.save(vec![stamp], Retention::newest(1)));
        let Ok(Ok(_)) = saved.await else { return };
        let write = move |disk: &dyn Disk, dir: &Path| {
            write_atomically(disk, dir, FILE, &number.to_string())
        };
        if let Err(error) = blocking(&self.dir, &self.env, write).await {
            tracing::warn!(%error, "failed to record the stamp of the snapshot store");
        }
    }
}

impl Service for Stamp {
    fn stop(&self) -> BoxFuture<'_, ()> {
        self.renew().boxed()
    }
}
