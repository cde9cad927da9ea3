//! The store's single writer, which commits all queued calls in one transaction (group commit) and
//! then replies.

mod purge;
mod rekey;
mod scan;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use duractor_journal::{CommitStatus, EntityId, disk::DiskLock};
use parking_lot::{RwLock, RwLockReadGuard};
use tokio::{
    sync::{mpsc, oneshot},
    task::yield_now,
    time::{Instant, timeout_at},
};

use crate::{
    error::SnapshotError,
    file::{OnDamage, OpenFile, StoreLocation, WRITING},
    paged_file::Unsettled,
    port::{Criteria, Keep, Retention, Saved, Snapshot},
    presence::Presence,
    tables::{self, Change, ChangeResult, Fault, Row},
    value::{self, Compression},
};

/// Options for opening a snapshot store.
#[derive(Debug, Clone)]
pub struct SnapshotOptions {
    /// The compression algorithm for states. Defaults to lz4.
    pub compression: Compression,
    /// States of up to this many bytes are stored uncompressed. Defaults to 1,024.
    pub compress_above_bytes: usize,
    /// Size of the page cache in bytes. Defaults to 64 MiB.
    pub cache_bytes: usize,
    /// Saves that would grow the queue beyond this many bytes are rejected with
    /// [`SnapshotError::Busy`]. Defaults to 256 MiB.
    pub max_queued_bytes: usize,
    /// How to handle a damaged file. Defaults to setting it aside.
    pub on_damage: OnDamage,
    /// Whether to run redb's integrity check when opening the file, which takes one to a few
    /// seconds per GB. If disabled, a bit flip in redb's internal lists can terminate the process,
    /// and do so again after every restart. Defaults to `true`.
    pub verify_on_open: bool,
}

impl Default for SnapshotOptions {
    fn default() -> Self {
        Self {
            compression: Compression::default(),
            compress_above_bytes: 1024,
            cache_bytes: 64 << 20,
            max_queued_bytes: 256 << 20,
            on_damage: OnDamage::default(),
            verify_on_open: true,
        }
    }
}

/// Maximum bytes of state in one transaction, in addition to its first save.
const MAX_GROUP_BYTES: usize = 16 << 20;
/// After a commit, saves that may wait are collected for this many times as long as it took.
const BATCH_FACTOR: u32 = 20;
const MAX_BATCH_DELAY: Duration = Duration::from_millis(200);
/// The number of saves that ends the wait, so that callers with limited concurrency keep their rate.
const BATCH_SAVES: usize = 12;
/// Bytes charged for a queued call in addition to its states.
pub(crate) const CALL_OVERHEAD_BYTES: usize = 256;

/// State shared between callers and the worker.
pub(crate) struct StoreContext {
    file: RwLock<File>,
    /// False while the file has never held a snapshot, which lets loads skip the lookup.
    pub(crate) any: AtomicBool,
    pub(crate) presence: Presence,
    pub(crate) closed: AtomicBool,
    /// Approximate file size in bytes. Kept here because the file's lock may be held by a thread
    /// that is blocked on the disk.
    pub(crate) file_bytes: AtomicU64,
    /// Set once the store has stopped writing and will not reopen the file.
    pub(crate) failed: AtomicBool,
    /// Number of times the file has been reopened.
    pub(crate) opened: AtomicU64,
    pub(crate) damaged: AtomicU64,
    queued_bytes: AtomicUsize,
    max_queued_bytes: usize,
    cache_bytes: u64,
}

pub(crate) enum File {
    Open(OpenFile),
    /// The file was found damaged while open, and reopening it failed with this error.
    Broken(SnapshotError),
}

pub(crate) enum Call {
    Save {
        snapshots: Vec<Snapshot>,
        keep: Retention,
        bytes: usize,
        may_wait: bool,
        reply: ReplySender<Vec<Saved>>,
    },
    Delete {
        entity: EntityId,
        criteria: Criteria,
        reply: ReplySender<u64>,
    },
    /// A load hit an error that redb cannot recover from. Reopen the file, unless the reopen count
    /// has advanced past `opened`.
    Reopen {
        opened: u64,
    },
    Shutdown {
        reply: oneshot::Sender<()>,
    },
    Purge {
        keep: Keep,
        reply: ReplySender<()>,
    },
}

pub(crate) type ReplySender<T> = oneshot::Sender<Result<T, SnapshotError>>;

impl StoreContext {
    pub(crate) fn new(file: OpenFile, options: &SnapshotOptions) -> Self {
        Self {
            any: AtomicBool::new(file.had_snapshots),
            damaged: AtomicU64::new(file.lost),
            file_bytes: AtomicU64::new(file.paged.len()),
            file: RwLock::new(File::Open(file)),
            presence: Presence::default(),
            closed: AtomicBool::new(false),
            opened: AtomicU64::new(0),
            failed: AtomicBool::new(false),
            queued_bytes: AtomicUsize::new(0),
            max_queued_bytes: options.max_queued_bytes,
            cache_bytes: options.cache_bytes as u64,
        }
    }

    /// Returns whether a load may have to read from the disk.
    pub(crate) fn exceeds_cache(&self) -> bool {
        self.file_bytes.load(Ordering::Relaxed) > self.cache_bytes
    }

    pub(crate) fn file(&self) -> RwLockReadGuard<'_, File> {
        // Panics in redb are caught while the lock is held, and the value is only ever replaced as
        // a whole.
        self.file.read()
    }

    fn replace(&self, file: File) -> File {
        let mut slot = self.file.write();
        std::mem::replace(&mut *slot, file)
    }

    /// Replaces the file, and closes the previous one without writing to it.
    fn discard_for(&self, file: File) {
        if let File::Open(mut old) = self.replace(file) {
            old.close_without_commit();
        }
    }

    /// Reserves queue capacity, or fails if the queue is full.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<(), SnapshotError> {
        let queued = self.queued_bytes.fetch_add(bytes, Ordering::AcqRel);
        // An idle store accepts a save that is larger than the limit.
        if queued > 0 && queued + bytes > self.max_queued_bytes {
            self.queued_bytes.fetch_sub(bytes, Ordering::AcqRel);
            return Err(SnapshotError::Busy { queued_bytes: queued });
        }
        Ok(())
    }
}

impl Call {
    /// Replies that the store is closed.
    fn reject(self) {
        // The caller may have stopped waiting.
        match self {
            Call::Save { reply, .. } => drop(reply.send(Err(SnapshotError::Closed))),
            Call::Delete { reply, .. } => drop(reply.send(Err(SnapshotError::Closed))),
            Call::Shutdown { reply } => _ = reply.send(()),
            Call::Purge { reply, .. } => drop(reply.send(Err(SnapshotError::Closed))),
            Call::Reopen { .. } => {}
        }
    }
}

/// The reply channel for a change.
enum Waiter {
    Save(ReplySender<Vec<Saved>>),
    Delete(ReplySender<u64>),
}

impl Waiter {
    /// Sends the result. The change stands even if the caller has stopped waiting.
    fn reply(self, result: Result<ChangeResult, SnapshotError>) {
        match (self, result) {
            (Waiter::Save(reply), Ok(ChangeResult::Saved(saved))) => drop(reply.send(Ok(saved))),
            (Waiter::Delete(reply), Ok(ChangeResult::Deleted(n))) => drop(reply.send(Ok(n))),
            (Waiter::Save(reply), Err(error)) => drop(reply.send(Err(error))),
            (Waiter::Delete(reply), Err(error)) => drop(reply.send(Err(error))),
            // Unreachable: results are in the same order as the changes.
            (Waiter::Save(_), Ok(ChangeResult::Deleted(_)))
            | (Waiter::Delete(_), Ok(ChangeResult::Saved(_))) => {}
        }
    }
}

/// The calls handled in one transaction.
#[derive(Default)]
struct Group {
    changes: Vec<Change>,
    waiters: Vec<Waiter>,
    bytes: usize,
    /// Whether a call must not wait for others.
    is_urgent: bool,
    reopen: bool,
    shutdown: Vec<oneshot::Sender<()>>,
    /// A purge, which ends the group.
    purge: Option<(Keep, ReplySender<()>)>,
}

/// The store's single writer.
pub(crate) struct Worker {
    shared: Arc<StoreContext>,
    place: StoreLocation,
    options: SnapshotOptions,
    /// The reason that writing has stopped, if it has.
    failed: Option<String>,
    /// When to retry re-encrypting the file, after a failure.
    rekey_at: Option<Instant>,
    /// The first key that is not in the filter yet.
    unscanned: Option<Vec<u8>>,
}

impl Worker {
    pub(crate) fn new(
        shared: Arc<StoreContext>,
        place: StoreLocation,
        options: SnapshotOptions,
    ) -> Self {
        Self { shared, place, options, failed: None, rekey_at: None, unscanned: Some(Vec::new()) }
    }

    /// Runs until the store is shut down or dropped.
    pub(crate) async fn run(
        mut self,
        mut calls: mpsc::UnboundedReceiver<Call>,
        lock: Box<dyn DiskLock>,
    ) {
        let mut collect_until = Instant::now();
        loop {
            while self.scan() && calls.is_empty() && !calls.is_closed() {
                yield_now().await;
            }
            let Some(call) = self.next_call(&mut calls).await else { break };
            let mut group = Group::default();
            self.take(&mut group, call);
            while !group.is_urgent
                && group.changes.len() < BATCH_SAVES
                && group.bytes < MAX_GROUP_BYTES
                && Instant::now() < collect_until
                && let Ok(Some(call)) = timeout_at(collect_until, calls.recv()).await
            {
                self.take(&mut group, call);
            }
            while group.bytes < MAX_GROUP_BYTES
                && group.shutdown.is_empty()
                && group.purge.is_none()
                && let Ok(call) = calls.try_recv()
            {
                self.take(&mut group, call);
            }
            let began = Instant::now();
            self.perform(&mut group);
            collect_until = began + (began.elapsed() * BATCH_FACTOR).min(MAX_BATCH_DELAY);
            if let Some((keep, reply)) = group.purge.take() {
                drop(reply.send(self.purge(&keep)));
            }
            if !group.shutdown.is_empty() {
                calls.close();
                while let Ok(call) = calls.try_recv() {
                    call.reject();
                }
                self.close();
                drop(lock);
                for reply in group.shutdown {
                    // The caller may have stopped waiting.
                    let _ = reply.send(());
                }
                return;
            }
        }
        self.close();
    }

    fn take(&self, group: &mut Group, call: Call) {
        group.is_urgent |= !matches!(call, Call::Save { may_wait: true, .. });
        match call {
            Call::Save { snapshots, keep, bytes, reply, .. } => {
                snapshots.iter().for_each(|it| self.shared.presence.add(&it.entity));
                self.shared.queued_bytes.fetch_sub(bytes, Ordering::AcqRel);
                let rows = snapshots.into_iter().map(|snapshot| self.encode(&snapshot)).collect();
                group.changes.push(Change::Save(rows, keep));
                group.waiters.push(Waiter::Save(reply));
                group.bytes += bytes;
            }
            Call::Delete { entity, criteria, reply } => {
                group.changes.push(Change::Delete(entity, criteria));
                group.waiters.push(Waiter::Delete(reply));
                self.shared.queued_bytes.fetch_sub(CALL_OVERHEAD_BYTES, Ordering::AcqRel);
                group.bytes += CALL_OVERHEAD_BYTES;
            }
            Call::Reopen { opened } => {
                group.reopen |= opened == self.shared.opened.load(Ordering::Acquire);
            }
            Call::Shutdown { reply } => group.shutdown.push(reply),
            Call::Purge { keep, reply } => group.purge = Some((keep, reply)),
        }
    }

    fn encode(&self, snapshot: &Snapshot) -> Row {
        let key = value::key(&snapshot.entity, snapshot.seq);
        let (compression, threshold) =
            (self.options.compression, self.options.compress_above_bytes);
        let value = value::encode(&key, snapshot, compression, threshold);
        Row { entity: snapshot.entity.clone(), key, value }
    }

    fn perform(&mut self, group: &mut Group) {
        if group.reopen {
            self.reopen("a load found damage", true);
        }
        if group.changes.is_empty() {
            return;
        }
        let changes = std::mem::take(&mut group.changes);
        let waiters = std::mem::take(&mut group.waiters);
        match self.commit(&changes) {
            Ok(done) => waiters.into_iter().zip(done).for_each(|(w, done)| w.reply(Ok(done))),
            Err(error) => waiters.into_iter().for_each(|w| w.reply(Err(error.clone()))),
        }
    }

    fn commit(&mut self, changes: &[Change]) -> Result<Vec<ChangeResult>, SnapshotError> {
        self.check_not_failed()?;
        let reason = match &*self.shared.file() {
            File::Broken(_) => Some("an earlier attempt to open the file failed"),
            File::Open(file) if file.paged.read_errors() > 0 => Some("a page could not be read"),
            File::Open(_) => None,
        };
        if let Some(reason) = reason {
            self.reopen(reason, false);
        }
        let fault = match self.try_commit(changes)? {
            Ok(done) => return Ok(done),
            Err(fault) => fault,
        };
        // redb accepts no more writes after a failed one, so reopen and verify the file. Afterwards
        // it is either intact or has been replaced.
        self.shared.damaged.fetch_add(1, Ordering::Relaxed);
        self.reopen(&fault.to_string(), true);
        // The first attempt may have committed before it failed.
        let cause = match self.try_commit(changes) {
            Ok(Ok(done)) => return Ok(done),
            Ok(Err(fault)) => fault.to_string(),
            Err(error) if error.commit_status() == CommitStatus::None => error.to_string(),
            Err(error) => return Err(error),
        };
        Err(SnapshotError::FailedUnderWay { cause })
    }

    /// Attempts one commit. The outer error is final; the inner one is damage that reopening the
    /// file may repair.
    fn try_commit(
        &mut self,
        changes: &[Change],
    ) -> Result<Result<Vec<ChangeResult>, Fault>, SnapshotError> {
        let shared = self.shared.clone();
        let slot = shared.file();
        let file = match &*slot {
            File::Open(file) => file,
            File::Broken(error) => return Err(error.clone()),
        };
        // First write the data left pending by an earlier full disk. There is no point in adding
        // more until that succeeds.
        let left_over = file.paged.settle();
        left_over.map_err(|unsettled| self.unsettled(unsettled, false))?;
        // Set before the commit, so that a load that starts after the commit cannot miss it.
        shared.any.store(true, Ordering::Release);
        file.paged.strict(true);
        let applied = file.with(|db| tables::apply(db, changes));
        file.paged.strict(false);
        let settled = file.paged.settle();
        shared.file_bytes.store(file.paged.len(), Ordering::Relaxed);
        settled.map_err(|unsettled| self.unsettled(unsettled, true))?;
        Ok(applied.map(|(done, damaged)| {
            shared.damaged.fetch_add(damaged, Ordering::Relaxed);
            done
        }))
    }

    fn unsettled(&mut self, unsettled: Unsettled, in_flight: bool) -> SnapshotError {
        match unsettled {
            Unsettled::Full(message) => SnapshotError::DiskFull { message },
            Unsettled::Failed(cause) => {
                tracing::error!(cause, "snapshot store failed and accepts no more saves");
                self.fail(&cause);
                if in_flight {
                    SnapshotError::FailedUnderWay { cause }
                } else {
                    SnapshotError::Failed { cause }
                }
            }
        }
    }

    fn check_not_failed(&self) -> Result<(), SnapshotError> {
        self.failed.clone().map_or(Ok(()), |cause| Err(SnapshotError::Failed { cause }))
    }

    fn fail(&mut self, cause: &str) {
        self.failed = Some(cause.to_owned());
        self.shared.failed.store(true, Ordering::Release);
    }

    /// Closes and reopens the file, checking every page if `verify` is set.
    fn reopen(&mut self, reason: &str, verify: bool) {
        if self.failed.is_some() {
            return;
        }
        tracing::warn!(reason, path = %self.place.path.display(), "reopening the snapshot store");
        self.restart_scan();
        self.shared.discard_for(File::Broken(SnapshotError::Closed));
        let opened = self.place.open(verify);
        if let Ok(file) = &opened {
            self.shared.damaged.fetch_add(file.lost, Ordering::Relaxed);
            self.shared.file_bytes.store(file.paged.len(), Ordering::Relaxed);
        }
        if let Err(error) = &opened {
            tracing::error!(%error, "failed to reopen the snapshot store");
            if let SnapshotError::Io { doing: WRITING, .. } = error {
                // Reopening again could report data as durable that the failed sync has lost.
                self.fail(&error.to_string());
            }
        }
        self.shared.replace(opened.map_or_else(File::Broken, File::Open));
        self.shared.opened.fetch_add(1, Ordering::AcqRel);
    }

    fn close(&self) {
        self.shared.closed.store(true, Ordering::Release);
        drop(self.shared.replace(File::Broken(SnapshotError::Closed)));
    }
}
