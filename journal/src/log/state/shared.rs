//! State shared by the groups, the writer and the maintenance worker.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, Semaphore, mpsc::UnboundedSender, oneshot},
    time::timeout,
};

use super::{
    apply::Deletion,
    disk_full_backoff::DiskFullBackoff,
    group_state::{Group, Obstacle, Replica},
    options::LogConfig,
    purge_work::PurgeWork,
    sync_latency::SyncLatency,
    throttle::Throttle,
};
use crate::{
    disk::DiskLock,
    env::Env,
    error::JournalError,
    histogram::AtomicHistogram,
    id::ShardId,
    log::{
        format::entry::Entry,
        read::condemned::CondemnedFiles,
        segment::{
            active::Live, checkpoint_receiver::Staged as StagedCheckpoint, file_set::Files,
            tier::claims::Claims,
        },
    },
    shard_map::{PerShard, SharedShardMap},
    wait::until,
};

/// The number of pages that queries and projections may read from files at once. Each reading thread
/// keeps megabytes in the allocator, and takes processor time from commands.
const MAX_PAGE_READS: usize = 4;

/// How many microseconds per second all background work together may take while the log is busy.
const BACKGROUND_SHARE: u64 = 250_000;
/// The most that one step of background work is charged for, so that a stall does not stop the rest.
const MAX_CHARGE: Duration = Duration::from_secs(1);
/// The pause from which nothing more is charged, so that urgent work leaves no lasting debt.
const MAX_REST: Duration = Duration::from_secs(2);
/// The longest pause as a multiple of the step before it, so that urgent work starves no job.
const MAX_REST_PER_STEP: u32 = 32;

/// How long a checkpoint installation or a purge waits for the next segment.
const SEGMENT_TIMEOUT: Duration = Duration::from_secs(5);

/// Callback that reports whether a write became durable. It runs on the writer, so it must be fast.
pub(crate) type Flushed = Box<dyn FnOnce(Result<(), JournalError>) + Send>;

/// A request to the writer.
pub(crate) enum Task {
    Append {
        shard: ShardId,
        entries: Vec<Entry>,
        /// Size counted against the queue limit.
        bytes: usize,
        done: Flushed,
    },
    Vote {
        shard: ShardId,
        vote: Bytes,
        done: Flushed,
    },
    /// Write the pending markers.
    Mark(Flushed),
    /// Start a new segment.
    Roll(Reply),
    /// Replace a shard's data with a checkpoint.
    Install(Box<StagedCheckpoint>, Reply),
    /// Rewrite the entries that are in segments older than their shard's checkpoint.
    CarryOver(ShardId, Reply),
    /// Rewrite a shard's unapplied entries.
    RewriteUnapplied(ShardId, Reply),
    /// Close gracefully.
    Close,
    /// Stop writing immediately.
    Stop,
}

/// The channel on which a request's result is sent.
pub(crate) type Reply = oneshot::Sender<Result<(), JournalError>>;

/// Passes a callback to `submit`, and waits for the result with which it is called.
pub(crate) async fn until_flushed(submit: impl FnOnce(Flushed)) -> Result<(), JournalError> {
    let (done, flushed) = oneshot::channel();
    submit(Box::new(move |result| drop(done.send(result))));
    flushed.await.unwrap_or(Err(JournalError::Closed))
}

/// The data directory lock, held until every component of the log is dropped.
pub(crate) type SharedLock = Arc<dyn DiskLock>;

/// Whether the log accepts writes.
#[derive(Debug, Clone)]
pub(crate) enum State {
    Open,
    Closed,
    Failed(String),
}

/// State shared by the components of a log.
pub(crate) struct LogContext {
    pub config: LogConfig,
    pub env: Env,
    pub log_id: u64,
    pub files: Arc<Files>,
    pub claims: Arc<Claims>,
    pub groups: PerShard<Arc<Group>>,
    /// The map of `files`, for those who wait for it to change.
    pub map: SharedShardMap,
    /// Held while a new shard map is stored.
    pub adopting: tokio::sync::Mutex<()>,
    state: Mutex<State>,
    /// Lock-free check that `state` is no longer `Open`.
    stopped: AtomicBool,
    /// Total size of the entries waiting to be written.
    pub queued_bytes: AtomicUsize,
    /// Total size of the entries cached in memory.
    pub recent_bytes: AtomicUsize,
    pub space: DiskSpace,
    /// Whether the last full segment's events were so large that its index was small.
    pub has_large_events: AtomicBool,
    /// Held while a checkpoint is being installed.
    pub installing: tokio::sync::Mutex<()>,
    /// Limits the pages that are read from files at once; see [`MAX_PAGE_READS`].
    pub page_reads: Semaphore,
    pub full: DiskFullBackoff,
    pub sync_latency: SyncLatency,
    pub fsyncs: AtomicHistogram,
    /// Rate limit for checkpoints sent to other replicas.
    pub copying: Throttle,
    /// Rate limit for the scrub's reads.
    scrubbing: Throttle,
    /// Limit for the time of all background work, in microseconds.
    background: Throttle,
    /// The files in which the scrub found damage.
    pub condemned: CondemnedFiles,
    pub purge: PurgeWork,
    /// Wakes the maintenance worker.
    pub work: Notify,
    /// Notified after each attempt to seal a segment.
    pub sealed_one: Notify,
    /// Notified when the log stops.
    pub ended: Notify,
    /// Set while sealing is failing or blocked, so that appends do not wait for it.
    pub sealing_stalled: AtomicBool,
}

/// Preallocated disk space available to the log.
#[derive(Debug, Default)]
pub(crate) struct DiskSpace {
    /// Bytes left in the active segment.
    pub active: AtomicU64,
    /// Capacity of the preallocated segment, in bytes.
    pub spare: AtomicU64,
    /// Set while the installation of a checkpoint waits for that segment.
    pub is_awaited: AtomicBool,
    /// Whether the latest attempt to create a segment failed. Checked for every command.
    is_short: AtomicBool,
    /// The error from that attempt.
    allocation_error: Mutex<Option<JournalError>>,
    /// Notified when a segment is created or taken, or when creation fails.
    changed: Notify,
}

impl DiskSpace {
    /// Returns the error from the latest attempt to create a segment, if it failed.
    pub(crate) fn allocation_error(&self) -> Option<JournalError> {
        if !self.is_short.load(Ordering::Acquire) {
            return None;
        }
        self.allocation_error.lock().clone()
    }

    /// Records the result of an attempt to create a segment.
    pub(crate) fn note(&self, allocation_error: Option<JournalError>) {
        let mut known = self.allocation_error.lock();
        self.is_short.store(allocation_error.is_some(), Ordering::Release);
        *known = allocation_error;
        self.changed.notify_waiters();
    }
}

impl LogContext {
    pub(crate) fn new(
        config: LogConfig,
        env: Env,
        log_id: u64,
        (files, claims): (Arc<Files>, Arc<Claims>),
        groups: Vec<Arc<Group>>,
    ) -> Self {
        Self {
            copying: Throttle::new(config.copy_bytes_per_s),
            scrubbing: Throttle::new(config.scrub_bytes_per_s),
            background: Throttle::new(BACKGROUND_SHARE),
            condemned: CondemnedFiles::default(),
            purge: PurgeWork::default(),
            map: SharedShardMap::new(files.now().map()),
            adopting: tokio::sync::Mutex::default(),
            config,
            env,
            log_id,
            files,
            claims,
            groups: groups.into_iter().collect(),
            state: Mutex::new(State::Open),
            stopped: AtomicBool::new(false),
            queued_bytes: AtomicUsize::new(0),
            recent_bytes: AtomicUsize::new(0),
            space: DiskSpace::default(),
            has_large_events: AtomicBool::new(false),
            installing: tokio::sync::Mutex::default(),
            page_reads: Semaphore::new(MAX_PAGE_READS),
            full: DiskFullBackoff::default(),
            sync_latency: SyncLatency::default(),
            fsyncs: AtomicHistogram::default(),
            work: Notify::new(),
            sealed_one: Notify::new(),
            ended: Notify::new(),
            sealing_stalled: AtomicBool::new(false),
        }
    }

    pub(crate) fn dir(&self) -> &PathBuf {
        &self.config.dir
    }

    pub(crate) fn group(&self, shard: ShardId) -> &Arc<Group> {
        &self.groups[shard]
    }

    /// Returns whether a shard was split off a local replica that has not applied the split yet.
    /// The shard's own replica must wait, because the parent still decides writes to its entities.
    pub(crate) fn awaits_split(&self, shard: ShardId) -> bool {
        let set = self.files.now();
        let holder = set.holder(shard);
        let mut shard = shard;
        while let Some(split) = set.map().origin(shard).filter(|_| shard != holder) {
            let parent = self.group(split.parent).replica().state();
            if parent.last.is_some() && parent.applied.unwrap_or_default().index < split.index {
                return true;
            }
            shard = split.parent;
        }
        false
    }

    /// Returns the index of the entry that last split a shard, or 0 if there is none.
    pub(crate) fn last_split(&self, shard: ShardId) -> u64 {
        self.map.get().children(shard).last().map_or(0, |(_, split)| split.index)
    }

    /// Checks that a checkpoint at this index cannot overlap with another local replica.
    pub(crate) fn check_checkpoint(&self, shard: ShardId, index: u64) -> Result<(), JournalError> {
        let reason = if index < self.last_split(shard) {
            "the checkpoint is from before a split"
        } else if self.awaits_split(shard) {
            "the local replica of its parent has not applied the split yet"
        } else {
            return Ok(());
        };
        Err(JournalError::Unavailable { shard, reason: reason.into() })
    }

    /// Charges the node's budget for a step of background work, and returns how long to pause.
    /// Elapsed time covers both the CPU and the disk, and is longer when commands contend for them.
    /// An idle log has no limit.
    pub(crate) fn rest_after(&self, worked: Duration) -> Duration {
        if !self.sync_latency.is_busy() {
            return Duration::ZERO;
        }
        let worked = worked.min(MAX_CHARGE);
        let rest = if self.background.turn(0) >= MAX_REST {
            MAX_REST
        } else {
            self.background.turn(worked.as_micros() as usize)
        };
        rest.min(worked * MAX_REST_PER_STEP)
    }

    /// Returns how long the scrub pauses after a step that has read `bytes`.
    pub(crate) fn rest_after_scrub(&self, bytes: usize, worked: Duration) -> Duration {
        match self.config.scrub_bytes_per_s {
            0 => Duration::ZERO,
            _ => self.scrubbing.turn(bytes).max(self.rest_after(worked)),
        }
    }

    /// Returns the size of new segments. A segment's index stays in memory until it is sealed.
    pub(crate) fn segment_bytes(&self) -> u64 {
        match self.has_large_events.load(Ordering::Relaxed) {
            true => self.config.segment_bytes,
            false => self.config.small_segment_bytes(),
        }
    }

    /// Returns how many full segments of that size may wait for a lagging replica.
    pub(crate) fn unsealed_segments(&self) -> usize {
        let bytes = self.config.unsealed_segments as u64 * self.config.segment_bytes;
        (bytes / self.segment_bytes()) as usize
    }

    /// Returns the bytes of a segment reserved for votes and markers while no next segment is
    /// ready.
    pub(crate) fn reserve(&self) -> u64 {
        self.segment_bytes() / 8
    }

    /// Checks whether `bytes` of entries may be proposed, or accepted from a leader.
    pub(crate) fn admit(&self, bytes: usize) -> Result<(), JournalError> {
        self.check_open()?;
        match self.shortage() {
            Some((space, error)) if bytes as u64 > space => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns how many bytes of entries can still be accepted, and the error for anything larger.
    /// Returns `None`, without locking, if there is no backpressure.
    pub(crate) fn shortage(&self) -> Option<(u64, JournalError)> {
        let queued_bytes = self.queued_bytes.load(Ordering::Relaxed);
        if queued_bytes > self.config.queue_bytes {
            return Some((0, JournalError::Busy { queued_bytes }));
        }
        let allocation_error = self.space.allocation_error()?;
        let known =
            self.space.active.load(Ordering::Acquire) + self.space.spare.load(Ordering::Acquire);
        Some((known.saturating_sub(queued_bytes as u64 + self.reserve()), allocation_error))
    }

    /// Waits until the next segment is ready or its creation has failed.
    pub(crate) async fn wait_for_segment(&self) {
        let check = || {
            let made = self.space.spare.load(Ordering::Acquire) > 0;
            (made || self.space.allocation_error().is_some() || self.is_stopped()).then_some(())
        };
        self.space.is_awaited.store(true, Ordering::Release);
        // On timeout, the writer creates the segment.
        let _ = timeout(SEGMENT_TIMEOUT, until(&self.space.changed, check)).await;
        self.space.is_awaited.store(false, Ordering::Release);
    }

    /// Returns an error if the log does not accept writes.
    pub(crate) fn check_open(&self) -> Result<(), JournalError> {
        if !self.stopped.load(Ordering::Acquire) {
            return Ok(());
        }
        match self.state.lock().clone() {
            State::Open => Ok(()),
            State::Closed => Err(JournalError::Closed),
            State::Failed(cause) => Err(JournalError::Failed { cause }),
        }
    }

    /// Returns an error if the log was shut down. A failed log can still be read.
    pub(crate) fn check_not_closed(&self) -> Result<(), JournalError> {
        match self.check_open() {
            Err(JournalError::Closed) => Err(JournalError::Closed),
            _ => Ok(()),
        }
    }

    /// Returns an error if a write or fsync has failed.
    pub(crate) fn check_not_failed(&self) -> Result<(), JournalError> {
        match self.check_open() {
            Err(failed @ JournalError::Failed { .. }) => Err(failed),
            _ => Ok(()),
        }
    }

    /// Returns the error for a request that a worker can no longer answer.
    pub(crate) fn stop_error(&self) -> JournalError {
        self.check_open().err().unwrap_or(JournalError::Closed)
    }

    /// Sends a request to a worker and waits for its result.
    pub(crate) async fn ask<T>(
        &self,
        worker: &UnboundedSender<T>,
        request: impl FnOnce(Reply) -> T,
    ) -> Result<(), JournalError> {
        let (reply, result) = oneshot::channel();
        worker.send(request(reply)).map_err(|_| self.stop_error())?;
        result.await.map_err(|_| self.stop_error())?
    }

    /// Fails a task that the writer will not perform.
    pub(crate) fn reject(&self, task: Task, error: JournalError) {
        match task {
            Task::Append { bytes, done, .. } => {
                self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
                done(Err(error));
            }
            Task::Vote { done, .. } | Task::Mark(done) => done(Err(error)),
            Task::Roll(done)
            | Task::Install(_, done)
            | Task::CarryOver(_, done)
            | Task::RewriteUnapplied(_, done) => drop(done.send(Err(error))),
            Task::Close | Task::Stop => {}
        }
    }

    /// Returns whether the log has stopped writing.
    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    /// Permanently stops accepting writes. Only a failure overrides an earlier reason.
    pub(crate) fn stop(&self, state: State) {
        let mut current = self.state.lock();
        if matches!(*current, State::Open) || matches!(state, State::Failed(_)) {
            *current = state;
        }
        self.stopped.store(true, Ordering::Release);
    }

    /// Fails the log after one of its workers panicked, for example in a logger writing to a full
    /// disk. Otherwise, other tasks would wait for the worker forever while the node appeared
    /// healthy.
    pub(crate) fn panicked(&self, worker: &str) {
        if !self.is_stopped() {
            self.stop(State::Failed(format!("{worker} panicked")));
        }
        self.wake_all();
    }

    /// Wakes all waiting tasks so that they recheck their conditions.
    pub(crate) fn wake_all(&self) {
        for group in self.groups.iter() {
            group.durable.notify_waiters();
            group.applied.notify_waiters();
        }
        self.ended.notify_waiters();
        self.space.changed.notify_waiters();
        self.work.notify_one();
        self.sealed_one.notify_one();
    }

    /// Returns, per group, what prevents a segment from being sealed.
    pub(crate) fn obstacles(&self, live: &Live) -> Vec<(ShardId, Obstacle)> {
        let of =
            |group: &Arc<Group>| Some((group.shard, group.replica().sealing_obstacle(live.id)?));
        self.groups.iter().filter_map(of).collect()
    }

    /// Returns, per shard, the applied index recorded by a marker on disk.
    pub(crate) fn marked(&self) -> Vec<Option<u64>> {
        let of = |group: &Arc<Group>| group.replica().marked.applied.map(|id| id.index);
        self.groups.iter().map(of).collect()
    }

    /// Returns whether more than `allowed` full segments are unsealed and one of them can be sealed
    /// now.
    pub(crate) fn sealing_is_due(&self, allowed: usize) -> bool {
        let set = self.files.now();
        set.live.len().saturating_sub(1) > allowed
            && set.sealable(|live| self.obstacles(live).is_empty()).is_some()
    }

    /// Modifies a group's replica and enforces the entry cache limit. While all groups together
    /// exceed `recent_bytes`, this group evicts its own entries, down to its equal share.
    pub(crate) fn change<T>(&self, group: &Group, change: impl FnOnce(&mut Replica) -> T) -> T {
        let mut replica = group.replica();
        let before = replica.entries.recent_bytes();
        let result = change(&mut replica);
        let share = self.config.recent_bytes / usize::from(self.map.count());
        let others = self.recent_bytes.load(Ordering::Relaxed).saturating_sub(before);
        if let Some(applied) = replica.applied {
            while replica.entries.recent_bytes() > share
                && others + replica.entries.recent_bytes() > self.config.recent_bytes
                && replica.entries.evict(applied.index)
            {}
        }
        let after = replica.entries.recent_bytes();
        if after >= before {
            self.recent_bytes.fetch_add(after - before, Ordering::Relaxed);
        } else {
            self.recent_bytes.fetch_sub(before - after, Ordering::Relaxed);
        }
        result
    }

    /// Adds deletions to the deleted-event counts of the sealed files, on a blocking thread. The
    /// counts are estimates, so read errors are ignored.
    pub(crate) fn count_dead(self: &Arc<Self>, deletions: Vec<Deletion>) {
        if deletions.is_empty() {
            return;
        }
        let shared = self.clone();
        self.env.offload.run(Box::new(move || {
            let set = shared.files.now();
            for Deletion { entity, after, to, .. } in &deletions {
                let _ = set.count_dead(entity, *after, *to);
            }
            shared.work.notify_one();
        }));
    }
}
