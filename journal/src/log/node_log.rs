//! The node's log, shared by all of its groups. It opens, maintains and closes the files, provides
//! each group's handle, and reads applied records.

use std::sync::{Arc, atomic::Ordering};

use futures_util::{future::join_all, stream};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::{
    file_scrub::FileScrub,
    group_log::GroupLog,
    purge::LogPurger,
    read::{
        follow::Follow, listing::list, replay::Replay, requests::find_requests, verify::verify,
    },
    segment::{active::Live, file_set::FileSet, read_mode::cached_first},
    state::{
        apply::Machine,
        group_state::Group,
        open::{Opened, open},
        options::{LogConfig, LogUsage},
        recover::{Recovered, index_applied},
        shared::{LogContext, Reply, SharedLock, State, Task},
    },
    streams::{backlog, end, next_page, next_piece},
    tiering::LogTier,
    write::{maintenance::Maintenance, preallocate::PreallocatedSegments, writer::Writer},
};
use crate::{
    encryption::KeyUsage,
    env::Env,
    error::JournalError,
    follow::{Backlog, Filter, Pages},
    histogram::Histogram,
    id::{EntityId, Position, Seq, ShardId},
    journal::{Head, ListedEntity, RecordChunks, ReplayRange},
    record::EventRecord,
    record::RequestSearch,
    shard_map::SharedShardMap,
    tier::Tier,
    wait::until,
};

pub(crate) use super::write::maintenance::LogRequest;

fn open_cancelled() -> JournalError {
    JournalError::Failed { cause: "opening the log was cancelled".into() }
}

/// Rebuilds the indexes of the unsealed segments from the applied entries. Segments are indexed in
/// parallel, because this dominates the time to open a log.
async fn rebuild_indexes(
    env: &Env,
    files: &FileSet,
    groups: Vec<Recovered>,
) -> Result<Vec<Recovered>, JournalError> {
    let groups = Arc::new(groups);
    let note = |live: &Arc<Live>| {
        let (groups, live) = (groups.clone(), live.clone());
        env.offload(move || index_applied(&groups, &live))
    };
    let jobs: Vec<_> = files.live.iter().map(note).collect();
    for noted in join_all(jobs).await {
        noted.ok_or_else(open_cancelled)??;
    }
    Arc::into_inner(groups).ok_or_else(open_cancelled)
}

/// The log of a node.
///
/// It reports data as durable only after an fsync. A failed write or fsync stops it permanently. If
/// the disk is full, it admits no writes until space is available.
pub(crate) struct NodeLog {
    shared: Arc<LogContext>,
    queue: mpsc::UnboundedSender<Task>,
    requests: mpsc::UnboundedSender<Reply>,
    lock: Arc<Mutex<Option<SharedLock>>>,
    fresh: bool,
    tier: Option<LogTier>,
}

impl NodeLog {
    /// Opens or creates the log in the configured directory. Reads the indexes of sealed files and
    /// scans the unsealed segments.
    ///
    /// # Errors
    ///
    /// - [`JournalError::Locked`] if another process has the log open.
    /// - [`JournalError::Corrupt`] if durable data fails verification.
    /// - [`JournalError::Incompatible`] if the log was created by another version or with a
    ///   different number of shards.
    pub(crate) async fn open(
        mut config: LogConfig,
        env: Env,
    ) -> Result<(Arc<NodeLog>, mpsc::UnboundedReceiver<LogRequest>), JournalError> {
        let (job_config, job_env) = (config.clone(), env.clone());
        let job = move || open(&job_config, &job_env);
        let mut opened = env.offload(job).await.ok_or_else(open_cancelled)??;
        config.shards = opened.meta.shards;
        let groups = std::mem::take(&mut opened.groups);
        opened.groups = rebuild_indexes(&env, &opened.files.now(), groups).await?;
        let (job_config, job_env) = (config.clone(), env.clone());
        let job = move || {
            opened.meta.upgrade(&*job_env.disk, &job_config.dir)?;
            let active = opened.take_active(&job_config, &job_env)?;
            Ok::<_, JournalError>((opened, active))
        };
        let (opened, active) = env.offload(job).await.ok_or_else(open_cancelled)??;
        let Opened { lock, meta, files, claims, spare, next_segment, groups, .. } = opened;
        let fresh = groups.iter().all(|group| group.replica.is_fresh());
        let heads = (config.cached_heads / groups.len().max(1) / 2).max(16);
        let group = |(n, recovered): (usize, Recovered)| {
            let shard = ShardId(n as u16);
            let replica = recovered.replica;
            let machine = Machine::new(shard, replica.epoch, heads);
            Arc::new(Group::new(replica, machine, shard))
        };
        let groups = groups.into_iter().enumerate().map(group).collect();
        let preallocated = PreallocatedSegments::new(next_segment, spare);
        let files = (files.into(), claims);
        let shared = Arc::new(LogContext::new(config, env, meta.log_id, files, groups));
        let (queue, tasks) = mpsc::unbounded_channel();
        let (requests, wanted) = mpsc::unbounded_channel();
        let (log_requests, log_request_rx) = mpsc::unbounded_channel();
        let writer =
            Writer::new(shared.clone(), preallocated.clone(), (tasks, lock.clone()), active);
        let out = (log_requests, queue.downgrade());
        let maintenance =
            Maintenance::new(shared.clone(), preallocated, (wanted, lock.clone()), out);
        // The writer may have to run before maintenance starts, and must not wait for sealing until
        // then.
        shared.sealing_stalled.store(true, Ordering::Release);
        shared.env.offload.worker("duractor-log", Box::pin(writer.run()));
        Self::bring_over(&shared, &queue).await?;
        shared.env.offload.worker("duractor-log-maintenance", Box::pin(maintenance.run()));
        let lock = Arc::new(Mutex::new(Some(lock)));
        let tier = LogTier::new(&shared);
        Ok((Arc::new(Self { shared, queue, requests, lock, fresh, tier }), log_request_rx))
    }

    /// Completes an interrupted checkpoint installation. Entries that the checkpoint kept are
    /// rewritten after it, before anything is applied or sealed.
    async fn bring_over(
        shared: &LogContext,
        queue: &mpsc::UnboundedSender<Task>,
    ) -> Result<(), JournalError> {
        let set = shared.files.now();
        for group in shared.groups.iter() {
            let Some((sealed, _)) = set.checkpoint(group.shard) else { continue };
            if group.replica().entries.older_than(sealed.header.first, None).is_empty() {
                continue;
            }
            shared.ask(queue, |done| Task::CarryOver(group.shard, done)).await?;
        }
        Ok(())
    }

    pub(crate) fn shards(&self) -> u16 {
        self.shared.map.count()
    }

    pub(crate) fn map(&self) -> &SharedShardMap {
        &self.shared.map
    }

    pub(crate) fn config(&self) -> &LogConfig {
        &self.shared.config
    }

    pub(crate) fn log_id(&self) -> u64 {
        self.shared.log_id
    }

    /// Returns a group's part of the log. The shard must exist.
    pub(crate) fn group(self: &Arc<Self>, shard: ShardId) -> GroupLog {
        GroupLog::new(self.shared.clone(), shard, self.queue.clone())
    }

    pub(crate) fn purger(&self) -> LogPurger {
        LogPurger::new(self.shared.clone(), &self.queue, self.tier.clone())
    }

    pub(crate) fn tier(&self) -> Option<&dyn Tier> {
        Some(self.tier.as_ref().filter(|tier| tier.is_in_use())?)
    }

    pub(crate) fn directory(&self) -> Arc<dyn crate::origin::Directory> {
        self.shared.claims.origin.clone()
    }

    /// Returns the scrub's handle to the files.
    pub(crate) fn file_scrub(&self) -> FileScrub {
        FileScrub::new(self.shared.clone(), self.queue.clone())
    }

    /// Returns whether no group had an entry, a vote or anything applied when the log was opened.
    pub(crate) fn is_fresh(&self) -> bool {
        self.fresh
    }

    /// Returns an error if the log no longer accepts writes.
    pub(crate) fn check_open(&self) -> Result<(), JournalError> {
        self.shared.check_open()
    }

    /// If disk space is short, returns how many bytes of new writes are accepted and the error for
    /// larger ones.
    ///
    /// The log's reserve is subtracted a second time, because a write may also have to store a
    /// reply whose size is not yet known.
    pub(crate) fn shortage(&self) -> Option<(u64, JournalError)> {
        let (available, error) = self.shared.shortage()?;
        Some((available.saturating_sub(self.shared.reserve()), error))
    }

    /// Returns the size of the entries that have not been written yet.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.shared.queued_bytes.load(Ordering::Relaxed)
    }

    /// Waits until the log is closed or has failed, and returns the reason.
    pub(crate) async fn stopped(&self) -> JournalError {
        until(&self.shared.ended, || self.shared.check_open().err()).await
    }

    /// Stops accepting writes, completes the accepted ones, writes each group's applied marker and
    /// closes the files.
    pub(crate) async fn shutdown(&self) {
        self.shared.stop(State::Closed);
        // An error means that the writer has already exited and has nothing to complete.
        let _ = self.queue.send(Task::Close);
        self.shared.wake_all();
        self.queue.closed().await;
        self.requests.closed().await;
        self.shared.wake_all();
        self.lock.lock().take();
    }

    /// Runs compaction immediately: seals the current segment, merges sealed files up to the size
    /// limit, and drops deleted events.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError::Unavailable`] if a group does not release its entries within several
    /// seconds. Also fails for the same reasons as a write, or if a file fails verification.
    pub(crate) async fn maintain(&self) -> Result<(), JournalError> {
        self.shared.ask(&self.queue, Task::Roll).await?;
        self.shared.ask(&self.requests, |done| done).await
    }

    /// Verifies every byte that the log relies on, at full speed and without repairing anything.
    /// Returns the number of frames. Writes and reads continue meanwhile.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError::Corrupt`] with the first damaged location.
    pub(crate) async fn verify(&self) -> Result<u64, JournalError> {
        let files = self.shared.files.clone();
        let job = move || verify(&files.now());
        self.shared.env.offload(job).await.unwrap_or(Err(JournalError::Closed))
    }

    #[cfg(test)]
    pub(crate) fn shared(&self) -> &LogContext {
        &self.shared
    }

    /// See [`LogJournal::delay_ms`](crate::LogJournal::delay_ms).
    pub(crate) fn delay_ms(&self) -> u64 {
        self.shared.sync_latency.delay_ms()
    }

    /// See [`Maintenance::rest_after`](crate::Maintenance::rest_after).
    pub(crate) fn rest_after(&self, worked: std::time::Duration) -> std::time::Duration {
        self.shared.rest_after(worked)
    }

    /// Returns the durations of the group commits' fsyncs.
    pub(crate) fn fsyncs(&self) -> Histogram {
        self.shared.fsyncs.read()
    }

    /// Returns the number and size of the log's sealed files and segments.
    pub(crate) fn usage(&self) -> LogUsage {
        let set = self.shared.files.now();
        LogUsage {
            sealed_files: set.sealed.len(),
            segments: set.live.len(),
            bytes: set.stored_bytes(),
        }
    }

    /// Returns the memory of the unsealed segments' indexes, and that of the cached entries.
    pub(crate) fn memory(&self) -> (u64, u64) {
        let set = self.shared.files.now();
        let indexes: usize = set.live.iter().map(|live| live.with(|index| index.bytes())).sum();
        (indexes as u64, self.shared.recent_bytes.load(std::sync::atomic::Ordering::Relaxed) as u64)
    }

    /// See [`JournalStats::lookup_bytes`](crate::JournalStats::lookup_bytes).
    pub(crate) fn lookup_bytes(&self) -> u64 {
        let set = self.shared.files.now();
        let heads = self.shared.groups.iter().map(|group| group.machine().heads.bytes());
        let filters = set.filters.iter().flatten().map(|filter| filter.bytes());
        let summaries = set.sealed.iter().map(|sealed| sealed.summary_bytes());
        heads.chain(filters).chain(summaries).sum::<usize>() as u64
    }

    /// Returns the number and size of the files under each master key.
    pub(crate) fn key_usage(&self) -> Vec<KeyUsage> {
        let set = self.shared.files.now();
        let sealed = set.sealed.iter().map(|it| KeyUsage::file(it.master, it.stored_len));
        let live = set.live.iter().map(|it| KeyUsage::file(it.master(), it.capacity));
        KeyUsage::totals(sealed.chain(live))
    }

    /// Returns an entity's applied events in order, excluding deleted ones.
    pub(crate) fn replay(&self, entity: &EntityId, range: ReplayRange) -> RecordChunks {
        if let Err(error) = self.shared.check_not_closed() {
            return Box::pin(stream::iter([Err(error)]));
        }
        let replay = Replay::new(self.shared.files.clone(), entity.clone(), range);
        let env = self.shared.env.clone();
        let chunks = stream::unfold(Some(replay), move |replay| next_piece(env.clone(), replay));
        Box::pin(chunks)
    }

    /// Returns the entity's head as of the applied entries. It may omit deletions before `from`.
    pub(crate) fn head(
        &self,
        entity: &EntityId,
        from: Seq,
    ) -> impl Future<Output = Result<Head, JournalError>> + Send + use<> {
        let (shared, entity) = (self.shared.clone(), entity.clone());
        async move {
            shared.check_not_closed()?;
            let files = shared.files.clone();
            let find = move |access| files.now().find(&entity, from, access);
            Ok(cached_first(&shared.env, find).await?.0)
        }
    }

    /// Searches the applied entries for requests.
    pub(crate) fn find_requests(
        &self,
        search: RequestSearch,
    ) -> impl Future<Output = Result<Vec<EventRecord>, JournalError>> + Send + use<> {
        let shared = self.shared.clone();
        async move {
            shared.check_not_closed()?;
            let log = shared.clone();
            let wake_maintenance = move || log.work.notify_one();
            let files = shared.files.clone();
            let find = move |access| find_requests(&files, &search, access, &wake_maintenance);
            cached_first(&shared.env, find).await
        }
    }

    /// Lists a shard's entities as of the applied entries; see [`list`].
    pub(crate) fn entities(
        &self,
        shard: ShardId,
        after: Option<&EntityId>,
        max: usize,
    ) -> impl Future<Output = Result<Vec<EntityId>, JournalError>> + Send + use<> {
        let checked = self.check_shard(shard);
        let shared = self.shared.clone();
        let after = after.cloned();
        async move {
            checked?;
            let files = shared.files.clone();
            let job = move || list(&files.now(), shard, None, after.as_ref(), max);
            let listed = shared.env.offload(job).await.unwrap_or(Err(JournalError::Closed))?;
            Ok(listed.into_iter().map(|(entity, _)| entity).collect())
        }
    }

    /// Like [`entities`](Self::entities), with the last event of those of `kind`; see [`list`].
    pub(crate) async fn entities_with_last_event(
        &self,
        shard: ShardId,
        kind: &str,
        after: Option<&EntityId>,
        max: usize,
    ) -> Result<Vec<ListedEntity>, JournalError> {
        self.check_shard(shard)?;
        let files = self.shared.files.clone();
        let kind = kind.to_owned();
        let after = after.cloned();
        let job = move || list(&files.now(), shard, Some(&kind), after.as_ref(), max);
        self.shared.env.offload(job).await.unwrap_or(Err(JournalError::Closed))
    }

    /// Implements [`Indexes::few_entities`](crate::Indexes::few_entities).
    pub(crate) async fn few_entities(
        &self,
        shard: ShardId,
        filter: Filter,
    ) -> Option<Vec<EntityId>> {
        let (files, end) = (self.shared.files.clone(), self.end(shard).ok()?);
        let job = move || super::read::sparse::few_entities(&files, (shard, end), &filter);
        // The full listing needs no event, so it also works if one is damaged or in a failed tier.
        self.shared.env.offload(job).await?.ok()?
    }

    /// Returns an error if the shard does not exist or the log was shut down.
    fn check_shard(&self, shard: ShardId) -> Result<(), JournalError> {
        let shards = self.shards();
        if shard.0 >= shards {
            return Err(JournalError::UnknownShard { shard, shards });
        }
        self.shared.check_not_closed()
    }

    /// Returns a shard's currently applied records after `after`, in commit order. Blocks on the
    /// disk.
    #[cfg(feature = "contract")]
    pub(crate) fn tail_now(
        &self,
        shard: ShardId,
        after: Position,
    ) -> Result<Vec<crate::record::EventRecord>, JournalError> {
        let mut tail = super::read::replay::Tail::new(self.shared.files.clone(), shard, after);
        let mut records = Vec::new();
        loop {
            let next = tail.next()?;
            if next.is_empty() {
                return Ok(records);
            }
            records.extend(next);
        }
    }

    /// Streams a shard's applied records after `after` that match a filter, in commit order, and
    /// waits for new ones. The stream ends when the log stops.
    pub(crate) fn follow(&self, shard: ShardId, filter: Filter, after: Position) -> Pages {
        if let Err(error) = self.check_shard(shard) {
            return Box::pin(stream::iter([Err(error)]));
        }
        let reader = Box::new(Follow::new(self.shared.files.clone(), shard, filter, after));
        let shared = self.shared.clone();
        Box::pin(stream::unfold(Some(reader), move |it| next_page(shared.clone(), shard, it)))
    }

    /// Counts the records that [`follow`](Self::follow) would return without waiting.
    pub(crate) fn backlog(
        &self,
        shard: ShardId,
        filter: Filter,
        after: Position,
    ) -> impl Future<Output = Result<Backlog, JournalError>> + Send + use<> {
        let checked = self.check_shard(shard);
        let shared = self.shared.clone();
        async move {
            checked?;
            backlog(shared, shard, filter, after).await
        }
    }

    /// Returns the last position of the shard's newest applied entry.
    pub(crate) fn end(&self, shard: ShardId) -> Result<Position, JournalError> {
        self.check_shard(shard)?;
        Ok(end(&self.shared, shard))
    }

    /// Stops the log without completing pending writes.
    pub(crate) fn close(&self) {
        // Group handles may keep the queue open, so stop the writer explicitly, and wake
        // maintenance too.
        self.shared.stop(State::Closed);
        let _ = self.queue.send(Task::Stop);
        self.shared.wake_all();
    }
}

impl Drop for NodeLog {
    fn drop(&mut self) {
        self.close();
    }
}
