//! The maintenance worker, which preallocates segments, seals full ones, merges sealed files and
//! compacts away deleted events. It runs concurrently with reads and appends, and never changes
//! what they see.

mod filter;
mod pace;
mod purge;
mod rekey;
mod rewrite;
mod tier;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::mpsc, time::Instant};

use super::{
    preallocate::PreallocatedSegments,
    stalled_groups::{StalledGroups, renew},
};
use crate::{
    encryption::Keyring,
    error::JournalError,
    id::ShardId,
    log::{
        read::damage::{DamagedFiles, REPORT_INTERVAL},
        segment::{active::Live, file_set::FileSet},
        state::{
            group_state::Obstacle,
            shared::{LogContext, Reply, SharedLock, Task},
        },
    },
};

/// Delay before retrying after a failure, unless new work arrives first. Work that failed on a full
/// disk backs off for longer.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a maintenance request waits for groups to release their entries.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval for asking the groups again during that wait.
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The factor by which the number of unsealed segments may exceed its target for the sake of
/// lagging replicas.
const LAGGING_REPLICA_FACTOR: usize = 4;
/// The size of the full segments that may wait, divided by the memory budget of their indexes.
const BYTES_PER_INDEX_BYTE: u64 = 4;

/// The state of the maintenance worker.
pub(crate) struct Maintenance {
    /// Dropped before `requests`, so that the directory is unlocked by the time that channel is
    /// seen closed.
    #[expect(dead_code, reason = "held, not used")]
    lock: SharedLock,
    shared: Arc<LogContext>,
    preallocated: Arc<Mutex<PreallocatedSegments>>,
    /// Requests to seal, merge and compact everything now.
    requests: mpsc::UnboundedReceiver<Reply>,
    log_requests: mpsc::UnboundedSender<LogRequest>,
    queue: mpsc::WeakUnboundedSender<Task>,
    damages: DamagedFiles,
    stuck: Mutex<StalledGroups>,
    /// When the groups were last asked to release entries during a rewrite.
    last_requested: Mutex<Option<Instant>>,
}

/// A request from the log to the Raft layer.
#[derive(Debug)]
pub(crate) enum LogRequest {
    /// A group's entries are blocking sealing. Release those up to index `upto` once no member
    /// needs them, and those up to `must` immediately.
    Release { shard: ShardId, upto: u64, must: u64 },
    /// Sealing would free memory. Release the entries up to `upto` only if all members have them.
    Trim { shard: ShardId, upto: u64 },
    /// A shard's files are damaged.
    Repair(ShardId, JournalError),
}

impl Maintenance {
    pub(crate) fn new(
        shared: Arc<LogContext>,
        preallocated: Arc<Mutex<PreallocatedSegments>>,
        (requests, lock): (mpsc::UnboundedReceiver<Reply>, SharedLock),
        (log_requests, queue): (mpsc::UnboundedSender<LogRequest>, mpsc::WeakUnboundedSender<Task>),
    ) -> Self {
        Self {
            lock,
            shared,
            preallocated,
            requests,
            log_requests,
            queue,
            damages: DamagedFiles::default(),
            stuck: Mutex::default(),
            last_requested: Mutex::default(),
        }
    }

    /// Runs until the log stops.
    pub(crate) async fn run(mut self) {
        self.count_all_dead();
        while !self.shared.is_stopped() {
            let done = self.work(false);
            // Any remaining work must wait for a retry or for groups to release their entries.
            self.shared.sealing_stalled.store(true, Ordering::Release);
            self.shared.sealed_one.notify_one();
            let delay = match &done {
                Ok(()) if self.damages.check().is_err() => REPORT_INTERVAL,
                Ok(()) => Duration::from_secs(3600),
                Err(_) if self.shared.is_stopped() => return,
                Err(error) => {
                    tracing::warn!(%error, "log maintenance failed and will be retried");
                    RETRY_DELAY
                }
            };
            // Damage that was found earlier may have been repaired since.
            self.damages.review(&self.shared.files.now());
            for (shard, error) in self.damages.report() {
                self.log_request(LogRequest::Repair(shard, error));
            }
            self.shared.condemned.review(&self.shared.files);
            self.shared.purge.lock().failed = done.and_then(|()| self.damages.check()).err();
            let waits = self.request_release(self.allowed_unsealed());
            let waits = waits.or_else(|| self.release_condemned()).or_else(|| self.request_trim());
            let delay = if waits.is_some() { RETRY_DELAY } else { delay };
            let delay = self.shared.full.remaining().map_or(delay, |left| left.min(delay));
            self.renew_entries();
            let key = self.shared.config.keyring.as_ref().map(Keyring::current);
            let delay = self.rekey(key).await.map_or(delay, |due| due.min(delay));
            tokio::select! {
                biased;
                request = self.requests.recv() => match request {
                    Some(request) => {
                        let done = self.run_full_maintenance().await;
                        drop(request.send(done));
                    }
                    None => return,
                },
                () = self.shared.work.notified() => {}
                () = rekey::rotated(&self.shared, key) => {}
                () = tokio::time::sleep(delay) => {}
            }
            self.shared.sealing_stalled.store(false, Ordering::Release);
        }
    }

    /// Performs the work that is due and, if `all` is set, deferrable work too. Returns the first
    /// error.
    ///
    /// A failed step does not block the others, because they may free the disk space that it
    /// lacked.
    fn work(&self, all: bool) -> Result<(), JournalError> {
        self.damages.review(&self.shared.files.now());
        loop {
            let spare = self.prepare();
            let mut sealed = self.seal_all();
            while self.filter_files() || self.count_dead() {
                sealed = sealed.and_then(|()| self.seal_all());
            }
            if self.shared.is_stopped() {
                return sealed.and(spare);
            }
            let more = self.shared.full.rewriting.attempt(|| self.rewrite(all));
            if !matches!(more, Ok(true)) {
                return sealed.and(more).and(spare);
            }
            // Files were removed, which frees disk space.
            self.shared.full.sealing.reset();
        }
    }

    fn seal_all(&self) -> Result<(), JournalError> {
        while !self.shared.is_stopped() && self.shared.full.sealing.attempt(|| self.seal())? {
            self.shared.sealed_one.notify_one();
            self.prepare()?;
        }
        Ok(())
    }

    /// Seals all full segments, and then performs all deferrable work.
    async fn run_full_maintenance(&self) -> Result<(), JournalError> {
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        // The requester may have freed disk space.
        self.shared.full.reset();
        loop {
            let worked = self.work(false);
            self.shared.sealed_one.notify_one();
            worked?;
            let waits = self.request_release(0);
            let Some(shard) = waits.filter(|_| !self.shared.is_stopped()) else { break };
            if Instant::now() >= deadline {
                let reason = "its entries were not released for sealing in time".into();
                return Err(JournalError::Unavailable { shard, reason });
            }
            let _ = tokio::time::timeout(RELEASE_POLL_INTERVAL, self.shared.work.notified()).await;
        }
        self.shared.check_open()?;
        self.work(true)?;
        self.damages.check()
    }

    fn log_request(&self, log_request: LogRequest) {
        // Sending fails only if the node is shutting down.
        let _ = self.log_requests.send(log_request);
    }

    /// If more than `allowed` full segments are waiting, asks the groups to release entries and the
    /// writer to write markers, so that the excess can be sealed. Returns a group that is blocking
    /// sealing, if any.
    fn request_release(&self, allowed: usize) -> Option<ShardId> {
        let set = self.shared.files.now();
        let newest = newest_excess_segment(&set, allowed)?;
        let limit = LAGGING_REPLICA_FACTOR * self.shared.unsealed_segments();
        let last = newest_excess_segment(&set, limit);
        let must = |shard| match self.shared.group(shard).replica().sealing_obstacle(last?.id)? {
            Obstacle::Entries(id) => Some(id.index),
            Obstacle::Mark => None,
        };
        self.clear_obstacles(newest, |shard, upto| {
            let must = must(shard).unwrap_or(0);
            LogRequest::Release { shard, upto, must }
        })
    }

    /// Like `request_release`, for the full segments whose indexes exceed their memory budget. The
    /// newest full segment is exempt, because backups and other replicas may still be reading it.
    fn request_trim(&self) -> Option<ShardId> {
        let (set, config) = (self.shared.files.now(), &self.shared.config);
        let mut budget =
            config.unsealed_segments as u64 * self.shared.segment_bytes() / BYTES_PER_INDEX_BYTE;
        let fits = |live: &&Arc<Live>| {
            let left = budget.checked_sub(live.with(|index| index.bytes()) as u64);
            left.inspect(|left| budget = *left).is_some()
        };
        let allowed = set.live.iter().rev().skip(1).take_while(fits).count().max(1);
        let newest = newest_excess_segment(&set, allowed)?;
        self.clear_obstacles(newest, |shard, upto| LogRequest::Trim { shard, upto })
    }

    /// Sends a request for each group whose entries prevent a segment from being sealed, and asks the
    /// writer for a missing marker. Returns a group that is blocking sealing, if any.
    fn clear_obstacles(
        &self,
        newest: &Live,
        request: impl Fn(ShardId, u64) -> LogRequest,
    ) -> Option<ShardId> {
        let mut waits = None;
        for (shard, obstacle) in self.shared.obstacles(newest) {
            waits = waits.or(Some(shard));
            match obstacle {
                Obstacle::Entries(id) => self.log_request(request(shard, id.index)),
                Obstacle::Mark => {
                    let shared = self.shared.clone();
                    let segment = newest.id;
                    let done = Box::new(move |written: Result<(), JournalError>| {
                        // If the marker did not help, leave the retry to the next round.
                        let obstacle = shared.group(shard).replica().sealing_obstacle(segment);
                        if written.is_ok() && obstacle != Some(Obstacle::Mark) {
                            shared.work.notify_one();
                        }
                    });
                    if let Some(queue) = self.queue.upgrade() {
                        let _ = queue.send(Task::Mark(done));
                    }
                    break;
                }
            }
        }
        waits
    }

    /// Like `request_release`, for the full segments up to the newest one that is condemned.
    fn release_condemned(&self) -> Option<ShardId> {
        let set = self.shared.files.now();
        let mut full = set.live.iter().rev().skip(1);
        self.request_release(full.position(|live| self.shared.condemned.contains(&live.path))?)
    }

    /// Like `request_release`, at most once per second, for use during a rewrite, which may take
    /// hours.
    fn request_release_periodically(&self) {
        let mut last_requested = self.last_requested.lock();
        if last_requested.is_none_or(|at| at.elapsed() >= RETRY_DELAY) {
            self.request_release(self.shared.unsealed_segments()).or_else(|| self.request_trim());
            // Call this even if nothing is blocking, because that is how resolved obstacles are
            // forgotten.
            self.renew_entries();
            *last_requested = Some(Instant::now());
        }
    }

    /// Starts rewriting unapplied entries that have blocked sealing for a long time. It does not
    /// wait for the result, because it may be called during a rewrite.
    fn renew_entries(&self) {
        let set = self.shared.files.now();
        let newest = newest_excess_segment(&set, self.allowed_unsealed());
        let obstacles = newest.map(|live| self.shared.obstacles(live)).unwrap_or_default();
        let mut stuck = self.stuck.lock();
        for shard in stuck.find_stalled(&self.shared, &obstacles) {
            let Some(queue) = self.queue.upgrade() else { return };
            let shared = self.shared.clone();
            let renewal = async move {
                if renew(&shared, shard, queue).await {
                    shared.work.notify_one();
                }
            };
            self.shared.env.offload.worker("duractor-log-renewal", Box::pin(renewal));
        }
    }

    fn prepare(&self) -> Result<(), JournalError> {
        let mut preallocated = self.preallocated.lock();
        preallocated.prepare(&self.shared)
    }

    /// Returns whether to abandon the file that is being built.
    ///
    /// It also preallocates the next segment if there is none, because building a file takes a
    /// while. Otherwise the writer would have to create the segment, and all commits would stall.
    fn is_stopped(&self) -> bool {
        let stopped = self.shared.is_stopped();
        if !stopped && self.shared.space.spare.load(Ordering::Acquire) == 0 {
            let mut preallocated = self.preallocated.lock();
            // Any error is stored there, and reported when the segment is needed.
            let _ = preallocated.prepare_for(&self.shared, 0);
        }
        stopped
    }
}

/// Returns the newest full segment that must be sealed if more than `allowed` are waiting.
fn newest_excess_segment(set: &FileSet, allowed: usize) -> Option<&Arc<Live>> {
    let full = set.live.len().saturating_sub(1);
    set.live[..full].get(full.checked_sub(allowed + 1)?)
}

impl Drop for Maintenance {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.shared.panicked("its maintenance");
        }
        // However the worker ended, nothing must keep waiting for it.
        self.shared.sealing_stalled.store(true, Ordering::Release);
        self.shared.sealed_one.notify_one();
    }
}
