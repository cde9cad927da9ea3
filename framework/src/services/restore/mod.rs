//! Writing a data directory or a database from a backup, as the start of a new [`Lineage`].
//!
//! A [`RestoreTarget`] opens the stores of an empty directory, which the caller fills. Once it is
//! finished, the directory starts as a standalone node or as node 1 of a new cluster. The
//! `duractor-backup` crate restores its backups in this way.

mod database;

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use duractor_journal::{
    EntityId, Env, Journal, Limits, LogConfig, LogJournal, Member, Position, ShardId, ShardMap,
    Term, Timestamp,
    disk::{Disk, DiskLock, create_dir_durably},
    encryption::Keyring,
    id::MAX_SHARDS,
    shard_map::Split,
};
use duractor_snapshot::{RedbSnapshots, SnapshotOptions, SnapshotStore};
use futures_util::future::try_join_all;
use tokio::sync::Mutex;

pub use crate::cluster::{
    model::restore_error::RestoreError,
    restoring::{BackupCheck, Restorer},
};
use crate::{
    cluster::model::site::SITE_KIND,
    cluster::{
        SNAPSHOTS,
        controller::lineage_store,
        data_dir::restored::{
            Contents, LOCK, RestoreStage, RestoreState, blocking, expect_empty, files,
        },
        model::{
            event::STATE_KIND,
            lineage::{LINEAGE_KIND, Lineage, LineageEvent, LineageState, next_number},
        },
    },
    config::backend::Restoring,
    entity::event_sourced::EventSourced,
    services::projection::{Cursors, Queues},
};

/// The highest limits that a node can be configured with, so that any stored batch fits.
const LIMITS: Limits = Limits {
    max_payload_bytes: 32 << 20,
    max_batch_events: Position::MAX_RECORDS_PER_ENTRY,
    max_batch_bytes: 48 << 20,
};

/// What a [`RestoreTarget`] needs to know about the data that it receives.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct RestorePlan {
    /// Identifies the restore point. An unfinished restore is resumed only by a plan with the same
    /// source. It is stored unencrypted and appears in errors.
    pub source: String,
    /// The number of shards of the data before any split.
    pub shards: u16,
    /// The splits of those shards. Defaults to none.
    pub splits: Vec<Split>,
    /// The time to which the data is restored.
    pub point: Timestamp,
    /// The highest known [number](Lineage::number) of a lineage of this data, including those that
    /// began after `point`. Defaults to 0.
    pub after_lineage: u64,
    /// The last time at which the source is known to have run. Defaults to `point`.
    pub latest: Timestamp,
    /// Whether deliveries, reminders and schedules wait for
    /// [`Node::resume_work`](crate::Node::resume_work). Defaults to `false`.
    pub paused: bool,
    /// The size of the log's segments during the restore. Defaults to that of [`LogConfig`].
    pub segment_bytes: u64,
    /// The keys with which the data is encrypted. Defaults to `None`.
    pub keyring: Option<Keyring>,
}

impl RestorePlan {
    /// Creates a plan with the default options.
    #[must_use]
    pub fn new(source: impl Into<String>, shards: u16, point: Timestamp) -> Self {
        let source = source.into();
        let segment_bytes = LogConfig::new("").segment_bytes;
        Self {
            source,
            shards,
            splits: Vec::new(),
            point,
            after_lineage: 0,
            latest: point,
            paused: false,
            segment_bytes,
            keyring: None,
        }
    }

    fn map(&self) -> Result<ShardMap, RestoreError> {
        let invalid = |reason: String| RestoreError::InvalidPlan { reason };
        if !(1..=MAX_SHARDS).contains(&self.shards) {
            return Err(invalid("the number of shards must be 1 to 1024".into()));
        }
        ShardMap::try_from((self.shards, self.splits.clone())).map_err(|it| invalid(it.to_string()))
    }

    /// Returns the number of the lineage that a restore begins `now`.
    fn lineage(&self, now: Timestamp) -> Result<u64, RestoreError> {
        let reason = "this machine's clock or the backup is decades in the future";
        next_number(now, self.after_lineage, self.latest.max(self.point))
            .ok_or_else(|| RestoreError::InvalidPlan { reason: reason.into() })
    }

    fn log_config(&self, dir: &Path) -> LogConfig {
        let mut config = LogConfig::new(dir.join("log"));
        (config.shards, config.limits, config.scrub_interval_ms) = (self.shards, LIMITS, 0);
        (config.segment_bytes, config.keyring) = (self.segment_bytes, self.keyring.clone());
        // No replica reads the entries, so their segments can be sealed early.
        (config.unsealed_segments, config.recent_bytes) = (2, 4 << 20);
        // A restore that fails can be resumed, whereas nobody would learn why one waits.
        config.waits_for_space = false;
        config
    }
}

/// Where a restore records its progress.
enum Place {
    Directory {
        dir: PathBuf,
        /// The stored state. It is locked while the file is written.
        state: Mutex<RestoreState>,
        _lock: Box<dyn DiskLock>,
    },
    Database(Box<dyn Restoring>),
}

/// A data directory or a database that is being restored. No node starts from it before
/// [`finish`](Self::finish) has succeeded. After a crash, everything that its stores had
/// acknowledged is still there.
pub struct RestoreTarget {
    env: Env,
    plan: RestorePlan,
    journal: Arc<dyn Journal>,
    snapshots: Arc<dyn SnapshotStore>,
    epochs: Vec<Term>,
    lineage: u64,
    progress: AtomicU64,
    place: Place,
}

impl RestoreTarget {
    /// Begins a restore into a missing or empty directory, or resumes an unfinished one of the same
    /// source. The directory may contain `lost+found` and audit logs.
    ///
    /// An unfinished restore starts over, with [`progress`](Self::progress) 0, if the plan names a
    /// lineage that began after it.
    ///
    /// # Errors
    ///
    /// Nothing has been changed after [`RestoreError::NotEmpty`], [`RestoreError::OtherRestore`],
    /// [`RestoreError::InUse`] and [`RestoreError::InvalidPlan`]. After any other error, the call
    /// can be repeated.
    pub async fn open(dir: &Path, env: Env, plan: RestorePlan) -> Result<Self, RestoreError> {
        let map = plan.map()?;
        let wanted = plan.clone();
        let now = env.clock.now();
        let (lock, mut state) =
            blocking(dir, &env, move |disk, dir| take(disk, dir, &wanted, now)).await?;
        if state.stage == RestoreStage::Preparing {
            let me = Member::new(1, 1);
            let term = Term(state.lineage);
            if !plan.splits.is_empty() {
                LogJournal::create_with_splits(plan.log_config(dir), env.clone(), map.clone())
                    .await?;
            }
            LogJournal::raise_terms(plan.log_config(dir), env.clone(), me, term).await?;
            state.stage = RestoreStage::Writing;
            store(dir, &env, &state).await?;
        }
        let journal = LogJournal::open(plan.log_config(dir), env.clone()).await?;
        let rest = async {
            let epochs = try_join_all(map.shards().map(|shard| journal.claim(shard))).await?;
            let options = SnapshotOptions { cache_bytes: 16 << 20, ..SnapshotOptions::default() };
            let path = dir.join(SNAPSHOTS);
            let keyring = plan.keyring.clone();
            let snapshots = RedbSnapshots::open_with_keyring(path, options, keyring, env.clone());
            Ok::<_, RestoreError>((epochs, snapshots.await?))
        };
        let (epochs, snapshots) = match rest.await {
            Ok(opened) => opened,
            Err(error) => {
                journal.shutdown().await;
                return Err(error);
            }
        };
        let lineage = state.lineage;
        let progress = AtomicU64::new(state.progress);
        let place = Place::Directory { dir: dir.to_owned(), state: Mutex::new(state), _lock: lock };
        Ok(Self { env, plan, journal, snapshots, epochs, lineage, progress, place })
    }

    /// Returns the [source](RestorePlan::source) of a directory's unfinished restore, if it has one.
    ///
    /// # Errors
    ///
    /// Returns [`RestoreError::File`] if the directory cannot be read.
    pub async fn unfinished(dir: &Path, env: &Env) -> Result<Option<String>, RestoreError> {
        Ok(match Contents::of(dir, env).await? {
            Contents::Unfinished(source) => Some(source),
            _ => None,
        })
    }

    /// Returns whether an entity's events and snapshots belong in a restored directory. Those that
    /// describe the old cluster do not: its members, role and lineage, and its projections' positions.
    #[must_use]
    pub fn keeps(entity: &EntityId) -> bool {
        ![STATE_KIND, Cursors::KIND, Queues::KIND, LINEAGE_KIND, SITE_KIND].contains(&entity.kind())
    }

    /// Returns the journal to write the events to.
    #[must_use]
    pub fn journal(&self) -> Arc<dyn Journal> {
        self.journal.clone()
    }

    /// Returns the store for the snapshots that cover deleted events.
    #[must_use]
    pub fn snapshots(&self) -> Arc<dyn SnapshotStore> {
        self.snapshots.clone()
    }

    /// Returns the writer epoch for a shard. The journal rejects that of an unknown shard.
    #[must_use]
    pub fn epoch(&self, ShardId(shard): ShardId) -> Term {
        self.epochs.get(usize::from(shard)).copied().unwrap_or_default()
    }

    /// Returns the number that was last [stored](Self::set_progress), or 0.
    #[must_use]
    pub fn progress(&self) -> u64 {
        self.progress.load(Ordering::Acquire)
    }

    /// Durably stores a number that tells a resumed restore where to continue.
    ///
    /// # Errors
    ///
    /// Returns [`RestoreError::File`], or the database's error. Either the old or the new number is
    /// then stored.
    pub async fn set_progress(&self, progress: u64) -> Result<(), RestoreError> {
        match &self.place {
            Place::Directory { dir, state, .. } => {
                let mut state = state.lock().await;
                state.progress = progress;
                store(dir, &self.env, &state).await?;
            }
            Place::Database(database) => database.set_progress(progress).await?,
        }
        self.progress.store(progress, Ordering::Release);
        Ok(())
    }

    /// Records the new lineage, closes the stores and marks the directory as complete. All writes
    /// must have been acknowledged before.
    ///
    /// # Errors
    ///
    /// Fails if the journal or the directory cannot be written. The restore is then either finished
    /// or can be resumed.
    pub async fn finish(self) -> Result<Lineage, RestoreError> {
        let at = self.env.clock.now();
        let restore_point = Some(self.plan.point);
        let paused = self.plan.paused;
        let began = LineageEvent::Began { number: self.lineage, at, restore_point, paused };
        let mut recorded = lineage_store::append(&*self.journal, &began, at).await;
        if let (Ok(()), Place::Database(database)) = (&recorded, &self.place) {
            recorded = database.finish().await;
        }
        self.close().await;
        recorded?;
        if let Place::Directory { dir, state, .. } = &self.place {
            let mut state = state.lock().await.clone();
            state.stage = RestoreStage::Finished;
            blocking(dir, &self.env, move |disk, dir| {
                state.write(disk, dir)?;
                // A file that stays behind does no harm.
                let _ = disk.remove(&dir.join(LOCK));
                Ok(())
            })
            .await?;
        }
        let mut finished = LineageState::default();
        finished.apply(&began);
        Ok(finished.lineage)
    }

    /// Closes the stores, and leaves the directory for a later [`open`](Self::open) to resume.
    pub async fn abandon(self) {
        self.close().await;
    }

    async fn close(&self) {
        self.journal.shutdown().await;
        self.snapshots.shutdown().await;
    }
}

async fn store(dir: &Path, env: &Env, state: &RestoreState) -> Result<(), RestoreError> {
    let state = state.clone();
    blocking(dir, env, move |disk, dir| state.write(disk, dir)).await
}

/// Locks and marks a directory. If the returned stage is `Preparing`, it has no stores.
fn take(
    disk: &dyn Disk,
    dir: &Path,
    plan: &RestorePlan,
    now: Timestamp,
) -> Result<(Box<dyn DiskLock>, RestoreState), RestoreError> {
    let number = plan.lineage(now)?;
    // Check before the lock creates a file, and again because another restore may have held it.
    resumable(disk, dir, plan)?;
    create_dir_durably(disk, dir).map_err(|error| RestoreError::file(dir, error))?;
    let lock = disk.lock(&dir.join(LOCK)).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => RestoreError::InUse { dir: dir.to_owned() },
        _ => RestoreError::file(dir.join(LOCK), error),
    })?;
    let found = resumable(disk, dir, plan)?;
    let is_usable = |state: &&RestoreState| {
        state.stage == RestoreStage::Writing && state.lineage > plan.after_lineage
    };
    if let Some(state) = found.as_ref().filter(is_usable) {
        return Ok((lock, state.clone()));
    }
    let state = RestoreState::new(plan.source.clone(), plan.shards, number);
    state.write(disk, dir)?;
    if found.is_some() {
        remove_files(disk, &dir.join("log"), "")?;
        remove_files(disk, dir, SNAPSHOTS)?;
    }
    Ok((lock, state))
}

/// Returns the directory's unfinished restore of the plan, or `None` if the directory is empty.
fn resumable(
    disk: &dyn Disk,
    dir: &Path,
    plan: &RestorePlan,
) -> Result<Option<RestoreState>, RestoreError> {
    match RestoreState::read(disk, dir)?.filter(|state| state.stage != RestoreStage::Finished) {
        None => expect_empty(disk, dir).map(|()| None),
        Some(state) if state.source == plan.source && state.shards == plan.shards => {
            Ok(Some(state))
        }
        Some(state) => Err(RestoreError::OtherRestore { dir: dir.to_owned(), from: state.source }),
    }
}

fn remove_files(disk: &dyn Disk, dir: &Path, prefix: &str) -> Result<(), RestoreError> {
    let mut names = files(disk, dir)?;
    names.retain(|name| name.starts_with(prefix));
    if names.is_empty() {
        return Ok(());
    }
    let removed = names.iter().try_for_each(|name| disk.remove(&dir.join(name)));
    removed.and_then(|()| disk.sync_dir(dir)).map_err(|error| RestoreError::file(dir, error))
}
