//! One group's part of the node's log, on which Raft's log store and state machine are built.

mod monotonic;
mod split;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tokio::sync::{MutexGuard, OwnedSemaphorePermit, mpsc};

use super::{
    format::{
        codec::Name,
        entry::{Body, Entry, LogId, Ops},
    },
    read::{
        changes::changes,
        checkpoint_source::Image,
        digest::{Digest, digest},
    },
    segment::{
        active::Live,
        checkpoint_receiver::{CheckpointReceiver, Destination, Staged},
        entries::{EntryLocation, Lookup},
        entry_reader::{Stored, read_entries_by},
        file_set::FileSet,
        footer::Base,
        head_cache::CachedHead,
        read_mode::{ReadMiss, ReadMode, cached_first},
    },
    state::{
        apply::{Fetched, Machine, Need, Pause, Placed, fetch},
        divergence_flag,
        group_state::{Group, Replica},
        recovery_flag,
        shared::{LogContext, Task, until_flushed},
        vote_floor,
    },
};
use crate::{
    changes::Changes,
    env::Env,
    error::JournalError,
    id::{EntityId, Position, Seq, ShardId, Term},
    journal::Deletions,
    wait::until,
};

pub(crate) use super::state::{apply::Outcome, group_state::GroupState, shared::Flushed};

/// Maximum size of a cached read that is performed on the calling thread. Up to this size,
/// offloading would take longer.
const MAX_INLINE_READ_BYTES: u64 = 64 << 10;

/// Number of entities per chunk of [`GroupLog::deletions`].
const DELETIONS_PER_CHUNK: usize = 1024;
/// How long a shard waits for the tiered events that show whether a request is a repetition.
const TIER_WAIT: Duration = Duration::from_millis(250);

/// A handle to a group's log. Clones refer to the same log.
///
/// One task calls the log methods ([`append`](Self::append) to [`read`](Self::read)) in order, and
/// one other task calls the state machine methods ([`apply`](Self::apply)).
#[derive(Clone)]
pub(crate) struct GroupLog {
    shared: Arc<LogContext>,
    group: Arc<Group>,
    queue: mpsc::UnboundedSender<Task>,
}

impl GroupLog {
    pub(crate) fn new(
        shared: Arc<LogContext>,
        shard: ShardId,
        queue: mpsc::UnboundedSender<Task>,
    ) -> Self {
        let group = shared.group(shard).clone();
        Self { shared, group, queue }
    }

    pub(crate) fn shard(&self) -> ShardId {
        self.group.shard
    }

    /// Returns an error if the log no longer accepts writes.
    pub(crate) fn check_open(&self) -> Result<(), JournalError> {
        self.shared.check_open()
    }

    /// Returns the current state of the group's log.
    pub(crate) fn state(&self) -> GroupState {
        self.group.replica().state()
    }

    /// Returns whether the group may have lost acknowledged writes with a discarded tail.
    pub(crate) fn has_recovery_flag(&self) -> bool {
        self.group.replica().recovering
    }

    /// Records that the group has made up for the discarded tail.
    pub(crate) async fn clear_recovery_flag(&self) {
        let (shared, group) = (self.shared.clone(), self.group.clone());
        let job = move || {
            group.replica().recovering = false;
            // After the log has stopped, the flag may belong to its next user.
            if !shared.is_stopped()
                && let Err(error) =
                    recovery_flag::clear(&*shared.env.disk, shared.dir(), group.shard)
            {
                // The only consequence is that the recovery is repeated after a restart.
                tracing::warn!(shard = group.shard.0, %error, "failed to remove a recovery flag");
            }
        };
        self.shared.env.offload(job).await;
    }

    /// Returns the Raft id of the leader that the group has refused for its different history.
    pub(crate) fn diverged_from(&self) -> Option<u64> {
        self.group.replica().diverged_from
    }

    /// Durably records or forgets that leader.
    pub(crate) async fn set_diverged_from(&self, leader: Option<u64>) -> Result<(), JournalError> {
        let known = std::mem::replace(&mut self.group.replica().diverged_from, leader);
        if known.is_none() && leader.is_none() {
            return Ok(());
        }
        let (shared, shard) = (self.shared.clone(), self.shard());
        let job = move || {
            shared.check_open()?;
            divergence_flag::set(&*shared.env.disk, shared.dir(), shard, leader).map_err(|error| {
                JournalError::io("recording a divergence in", shared.dir(), &error)
            })
        };
        self.shared.env.offload(job).await.unwrap_or(Err(JournalError::Closed))
    }

    /// Appends entries that follow the last one. They can be [read](Self::read) immediately, and
    /// `done` is called once they are durable.
    ///
    /// After an error, nothing more can be written. Unless the error says that the entries were not
    /// written, whether they reached the disk is known only after the log is reopened.
    pub(crate) fn append(&self, entries: Vec<Entry>, done: Flushed) {
        if let Err(error) = self.shared.check_open() {
            return done(Err(error));
        }
        let follow = self.shared.change(&self.group, |replica| {
            entries.iter().all(|entry| replica.entries.push(entry.clone()))
        });
        if !follow {
            let cause = format!("entries of {} are not consecutive", self.group.shard);
            return done(Err(JournalError::Failed { cause }));
        }
        let bytes = entries.iter().map(Entry::bytes).sum();
        self.shared.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.shared.sync_latency.write_queued();
        self.send(Task::Append { shard: self.group.shard, entries, bytes, done });
    }

    /// Waits until all appended entries are durable.
    pub(crate) async fn flushed(&self) -> Result<(), JournalError> {
        if self.group.replica().entries.is_durable() {
            return Ok(());
        }
        until_flushed(|done| self.append(Vec::new(), done)).await
    }

    /// Persists the replica's vote. The vote may be granted once `done` reports that it is durable.
    pub(crate) fn save_vote(&self, vote: Bytes, done: Flushed) {
        if let Err(error) = self.shared.check_open() {
            return done(Err(error));
        }
        self.send(Task::Vote { shard: self.group.shard, vote, done });
    }

    fn send(&self, task: Task) {
        if let Err(mpsc::error::SendError(task)) = self.queue.send(task) {
            self.shared.reject(task, self.shared.stop_error());
        }
    }

    /// Removes the entries after `last`. On disk they are superseded by the next append; until
    /// then, they reappear if the log is reopened.
    pub(crate) fn truncate_after(&self, last: Option<LogId>) {
        self.shared.change(&self.group, |replica| replica.entries.truncate_after(last));
    }

    /// Purges the entries up to `upto`, which Raft no longer needs. They become unreadable
    /// immediately and are removed from disk when their segments are sealed; until then, they
    /// reappear if the log is reopened.
    pub(crate) fn purge(&self, upto: LogId) {
        let set = self.shared.files.now();
        let full = &set.live[..set.live.len().saturating_sub(1)];
        let is_free =
            |replica: &Replica, live: &Live| replica.entries.last_within(live.id).is_none();
        let frees_one = self.shared.change(&self.group, |replica| {
            let before: Vec<_> = full.iter().map(|live| is_free(replica, live)).collect();
            if let Some(upto) = Some(upto).min(replica.applied) {
                replica.entries.purge(upto);
            }
            full.iter().zip(before).any(|(live, before)| !before && is_free(replica, live))
        });
        if frees_one {
            self.shared.work.notify_one();
        }
    }

    /// Reads the existing entries in `from..to`, limited to about `max_bytes` but at least one
    /// entry if there is any. The newest entries are served from memory.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError::Unavailable`] if the first entry is purged, or any read error.
    pub(crate) async fn read(
        &self,
        from: u64,
        to: u64,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, JournalError> {
        // Take the locations and the file set under one lock, because entries may be rewritten and
        // their old segment sealed.
        let (places, set) = {
            let replica = self.group.replica();
            let end = replica.entries.last().map_or(0, |id| id.index + 1);
            if from >= to.min(end) {
                return Ok(Vec::new());
            }
            match replica.entries.look_up(from, to.min(end), max_bytes) {
                Some(Lookup::Memory(entries)) => return Ok(entries),
                Some(Lookup::Disk(places)) => (places, self.shared.files.now()),
                None => return Err(self.purged()),
            }
        };
        let Some(first) = places.first() else { return Ok(Vec::new()) };
        let live = live_of(&set, first.1).ok_or_else(|| self.purged())?;
        let of_one = places.iter().take_while(|(_, spot)| spot.segment == live.id);
        let shard = self.group.shard;
        let wanted: Vec<_> =
            of_one.map(|(id, spot)| Stored { shard, id: *id, spot: *spot }).collect();
        let bytes: u64 = wanted.iter().map(|stored| u64::from(stored.spot.len)).sum();
        let read = move |access: ReadMode| -> Result<Vec<Entry>, ReadMiss> {
            if access == ReadMode::Cached && bytes > MAX_INLINE_READ_BYTES {
                return Err(ReadMiss::WouldBlock);
            }
            let mut entries = Vec::with_capacity(wanted.len());
            read_entries_by(access, &live, &wanted, |entry, _| {
                entries.push(entry);
                Ok(())
            })?;
            Ok(entries)
        };
        cached_first(&self.shared.env, read).await
    }

    fn purged(&self) -> JournalError {
        let shard = self.group.shard;
        JournalError::Unavailable { shard, reason: "the entries have been purged".into() }
    }

    /// Returns the last durable entry.
    pub(crate) fn durable(&self) -> Option<LogId> {
        self.group.replica().entries.durable()
    }

    /// See [`Entries::milestones`](super::segment::entries::Entries::milestones).
    pub(crate) fn milestones(&self, term: u64, after: Option<LogId>) -> Vec<LogId> {
        self.group.replica().entries.milestones(term, after)
    }

    /// Returns whether this entry is in the log and durable. Returns `false` if it is purged.
    pub(crate) fn has_durable(&self, id: LogId) -> bool {
        self.group.replica().entries.spot(id).is_some()
    }

    /// Checks whether entries of `bytes` bytes may be proposed or accepted from a leader. Once
    /// [appended](Self::append), they are written no matter how long it takes for disk space to
    /// become available.
    ///
    /// # Errors
    ///
    /// - [`JournalError::Busy`] if the write queue is full.
    /// - [`JournalError::DiskFull`] or [`JournalError::Io`] if no segment can be created.
    /// - [`JournalError::Closed`] or [`JournalError::Failed`] if the log has stopped.
    pub(crate) fn admit(&self, bytes: usize) -> Result<(), JournalError> {
        self.shared.admit(bytes)
    }

    /// Makes the caller the only one that may apply entries. A stopped engine may still be applying
    /// its last entries, so this waits for it to finish.
    pub(crate) async fn take_over(&self) -> Applier {
        let mut turn = self.group.applier.lock().await;
        *turn += 1;
        Applier { group: self.group.clone(), number: *turn }
    }

    /// Applies committed entries that follow the last applied one, and returns the outcomes of each
    /// entry's writes.
    ///
    /// Waits until the entries are locally durable, decides each write, and makes those that take
    /// effect visible to readers.
    ///
    /// # Errors
    ///
    /// Fails if the log stops or a read that a decision needs fails. The entries up to
    /// [`GroupState::applied`] have then been applied, and the call can be repeated with the rest.
    pub(crate) async fn apply(&self, entries: &[Entry]) -> Result<Vec<Vec<Outcome>>, JournalError> {
        let Some(last) = entries.last().map(|entry| entry.id) else { return Ok(Vec::new()) };
        self.wait_until_durable(last).await?;
        let mut outcomes = Vec::with_capacity(entries.len());
        let mut membership = None;
        let mut applied = None;
        let mut failed = None;
        for (entry, spot) in entries.iter().zip(self.spots(entries)) {
            if let Some(op) = entry.ops().and_then(Ops::split).filter(|_| spot.is_some()) {
                if let Some(upto) = applied.take() {
                    self.applied(upto, membership.take());
                }
                self.split(entry.id, &op).await?;
            }
            match self.apply_one(entry, spot).await {
                Ok(outcome) => outcomes.push(outcome),
                Err(error) => {
                    failed = Some(error);
                    break;
                }
            }
            applied = Some(entry.id);
            if let Body::Membership(members) = &entry.body {
                membership = Some((entry.id, members.clone()));
            }
        }
        if let Some(upto) = applied {
            self.applied(upto, membership);
        }
        failed.map_or(Ok(outcomes), Err)
    }

    async fn wait_until_durable(&self, last: LogId) -> Result<(), JournalError> {
        until(&self.group.durable, || match self.durable() >= Some(last) {
            true => Some(Ok(())),
            false => self.shared.check_open().err().map(Err),
        })
        .await
    }

    fn spots(&self, entries: &[Entry]) -> Vec<Option<EntryLocation>> {
        let replica = self.group.replica();
        let next = replica.applied.map_or(0, |id| id.index + 1);
        let follows = |(entry, index): (&Entry, u64)| {
            let spot = replica.entries.spot(entry.id)?;
            (entry.id.index == index).then_some(spot)
        };
        entries.iter().zip(next..).map(follows).collect()
    }

    async fn apply_one(
        &self,
        entry: &Entry,
        spot: Option<EntryLocation>,
    ) -> Result<Vec<Outcome>, JournalError> {
        let unknown = || JournalError::Failed {
            cause: format!("entry {} of {} is not the next to apply", entry.id.index, self.shard()),
        };
        let spot = spot.ok_or_else(unknown)?;
        let live = live_of(&self.shared.files.now(), spot).ok_or_else(unknown)?;
        let placed = Placed { entry, spot, live: &live };
        loop {
            let applied = self.group.machine().apply(&placed, &self.shared.files);
            match applied {
                Ok(outcomes) => return Ok(outcomes),
                Err(Pause::Failed(error)) => return Err(error),
                Err(Pause::Needs(need)) => {
                    let fetched = self.fetch(need).await?;
                    self.group.machine().fetched(fetched);
                }
            }
        }
    }

    /// Reads what a decision needs. If the tier's store is slow or down, only the repeated request
    /// fails. The download continues, so the caller's next attempt finds the events in the cache.
    async fn fetch(&self, need: Need) -> Result<Fetched, JournalError> {
        let files = self.shared.files.clone();
        let may_download = matches!(need, Need::Duplicate(..))
            && files.now().sealed.iter().any(|file| file.objects.is_some());
        let job = self.env().offload(move || fetch(&files, need));
        if !may_download {
            return job.await.unwrap_or(Err(JournalError::Closed));
        }
        let cause = match tokio::time::timeout(TIER_WAIT, job).await {
            Ok(Some(Err(JournalError::Tier { reason }))) => reason,
            Ok(fetched) => return fetched.unwrap_or(Err(JournalError::Closed)),
            Err(_) => "the store is slow".to_owned(),
        };
        let reason = format!("the request may repeat one that is in tiered history: {cause}");
        Ok(Fetched::Duplicate(Err(JournalError::OutcomeUnknown { shard: self.shard(), reason })))
    }

    fn applied(&self, upto: LogId, membership: Option<(LogId, Bytes)>) {
        let mut machine = self.group.machine();
        let Machine { epoch, amended, deletions, .. } = &mut *machine;
        self.shared.change(&self.group, |replica| {
            replica.applied = Some(upto);
            replica.epoch = *epoch;
            replica.amended.append(amended);
            replica.deletions.append(deletions);
            if membership.is_some() {
                replica.membership = membership;
            }
        });
        drop(machine);
        self.group.was_applied();
    }

    /// Returns the entity's head as of the last applied entry. May block on the disk.
    pub(crate) fn head_of(&self, entity: &EntityId) -> Result<CachedHead, JournalError> {
        let mut machine = self.group.machine();
        if let Some((_, head)) = machine.heads.get(Name::of(entity)) {
            return Ok(*head);
        }
        let known = self.shared.files.now().known(entity, false, ReadMode::Blocking);
        let head = known.map_err(ReadMiss::into_error)?;
        machine.heads.put(entity.clone(), head);
        Ok(head)
    }
}

/// The exclusive right to [apply](GroupLog::apply) a group's entries and
/// [install](GroupLog::install) its checkpoints, until another caller takes over.
pub(crate) struct Applier {
    group: Arc<Group>,
    number: u64,
}

impl Applier {
    /// Returns a guard that must be held while applying or installing.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError::Closed`] if another caller has taken over.
    pub(crate) async fn turn(&self) -> Result<MutexGuard<'_, u64>, JournalError> {
        let turn = self.group.applier.lock().await;
        if *turn == self.number { Ok(turn) } else { Err(JournalError::Closed) }
    }
}

/// Checkpoints.
impl GroupLog {
    pub(crate) fn env(&self) -> &Env {
        &self.shared.env
    }

    /// Opens the shard's image as of a locally applied entry, to send to another replica.
    ///
    /// # Errors
    ///
    /// Returns any read error.
    pub(crate) async fn image(&self, at: LogId, epoch: Term) -> Result<Image, JournalError> {
        let files = self.shared.files.now();
        let shard = self.group.shard;
        let job = move || Image::open(&files, shard, at, epoch);
        self.shared.env.offload(job).await.unwrap_or(Err(JournalError::Closed))
    }

    /// Returns how long a chunk must be delayed to keep all of this node's transfers within the
    /// configured rate limit. Call it once per chunk.
    pub(crate) fn rate_limit_delay(&self, bytes: usize) -> Duration {
        self.shared.copying.turn(bytes)
    }

    /// Charges the budget for background work without a pause, so that the other work yields.
    pub(crate) fn charge(&self, worked: Duration) {
        self.shared.rest_after(worked);
    }

    /// Returns the [`digest`] of a range as of a locally applied entry, and how long to wait before
    /// the next one to stay within the scrub's rate limit.
    pub(crate) async fn digest(
        &self,
        index: u64,
        from: Bytes,
    ) -> Result<(Digest, Duration), JournalError> {
        let files = self.shared.files.now();
        let shard = self.group.shard;
        let began = tokio::time::Instant::now();
        let read = self.shared.env.offload(move || digest(&files, shard, index, &from)).await;
        let (digest, bytes) = read.unwrap_or(Err(JournalError::Closed))?;
        Ok((digest, self.shared.rest_after_scrub(bytes, began.elapsed())))
    }

    /// Returns the [`changes`] in a range that is applied locally.
    pub(crate) async fn changes(
        &self,
        (after, through): (Position, Position),
        max_bytes: usize,
    ) -> Result<Changes, JournalError> {
        let shard = self.group.shard;
        if self.state().applied.is_none_or(|applied| applied.index < through.index()) {
            let reason = format!("entry {} is not applied on this node", through.index());
            return Err(JournalError::Unavailable { shard, reason });
        }
        let files = self.shared.files.now();
        let job = move || changes(&files, shard, (after, through), max_bytes);
        self.shared.env.offload(job).await.unwrap_or(Err(JournalError::Closed))
    }

    /// Returns the entities that have deleted events, as of the last applied entry.
    pub(crate) async fn deletions(&self) -> Deletions {
        let GroupState { applied, epoch, .. } = self.state();
        // Skip the scan if there are no deletions, because it visits every entity of the shard.
        let Some(at) = applied.filter(|_| self.shared.files.now().has_deletions_after(0)) else {
            return stream::empty().boxed();
        };
        let image = match self.image(at, epoch).await {
            Ok(image) => image,
            Err(error) => return stream::iter([Err(error)]).boxed(),
        };
        let env = self.shared.env.clone();
        stream::unfold(Some(image), move |image| next_deleted(env.clone(), image)).boxed()
    }

    /// Acquires a permit to receive this shard's checkpoint, to be held until it is installed or
    /// abandoned. Returns `None` if others are ahead.
    ///
    /// Checkpoints are received concurrently if the disk has space for one of this size for every
    /// shard, so a small one rarely waits for large ones.
    pub(crate) async fn acquire_checkpoint_permit(&self) -> Option<OwnedSemaphorePermit> {
        let shared = &self.shared;
        let here = shared.files.now().bytes_of(self.group.shard).max(shared.config.segment_bytes);
        let all = here.saturating_mul(shared.map.count().into());
        let space = shared.env.disk.check_space(shared.dir(), all);
        shared.full.copies.permit(space.is_ok()).await
    }

    /// Records that receiving a checkpoint failed after `took`. If the disk was full, this wakes
    /// maintenance to free space and delays the next checkpoint.
    pub(crate) fn record_checkpoint_failure(&self, error: &JournalError, took: Duration) {
        if let JournalError::DiskFull { .. } = error {
            self.shared.full.copies.record_disk_full(took);
            self.shared.work.notify_one();
        }
    }

    /// Starts receiving a checkpoint that is cut at `at`.
    ///
    /// # Errors
    ///
    /// The same as [`CheckpointReceiver::begin`].
    pub(crate) fn checkpoint_receiver(
        &self,
        at: LogId,
        epoch: Term,
    ) -> Result<CheckpointReceiver, JournalError> {
        // The shard may be larger than the disk, and its size is not known yet.
        let is_on = !self.shared.config.tier.url.is_empty();
        if is_on && self.shared.claims.is_starting() {
            return Err(JournalError::Tier { reason: "the node is starting".into() });
        }
        self.receiver(at, epoch, is_on && self.shared.claims.is_ready())
    }

    fn receiver(
        &self,
        at: LogId,
        epoch: Term,
        is_tiered: bool,
    ) -> Result<CheckpointReceiver, JournalError> {
        let shared = &self.shared;
        let claims = shared.claims.clone();
        let (env, dir) = (shared.env.clone(), shared.dir().clone());
        let map = shared.map.get();
        let packing = shared.config.packing();
        let site = Destination { env, dir, log_id: shared.log_id, map, packing, claims, is_tiered };
        CheckpointReceiver::begin(site, self.group.shard, at, epoch)
    }

    /// Returns the entry that a candidate's log must reach to get this replica's vote, for as long
    /// as the local log, which was dropped, does not reach it.
    pub(crate) fn vote_floor(&self) -> Option<LogId> {
        let replica = self.group.replica();
        replica.vote_floor.filter(|floor| replica.entries.durable() < Some(*floor))
    }

    /// Drops the shard's data and log like [`install`](Self::install), and keeps its vote. `floor`
    /// is a committed entry that is not before the end of the log.
    pub(crate) async fn drop_data(&self, floor: LogId) -> Result<(), JournalError> {
        let log = self.clone();
        let stage = move || {
            let (shared, shard) = (&log.shared, log.shard());
            shared.check_open()?;
            vote_floor::raise(&*shared.env.disk, shared.dir(), shard, floor).map_err(|error| {
                JournalError::io("recording a vote floor in", shared.dir(), &error)
            })?;
            let known = log.group.replica().vote_floor;
            log.group.replica().vote_floor = known.max(Some(floor));
            log.receiver(LogId::default(), Term(0), false)?.finish_empty(None, Base::Dropped)
        };
        let staged = self.shared.env.offload(stage).await.unwrap_or(Err(JournalError::Closed))?;
        self.install(staged).await
    }

    /// Replaces all of the shard's data with a checkpoint, atomically even across a crash.
    ///
    /// The log then starts after the cut, and everything up to the cut counts as applied. No
    /// entries may be applied concurrently.
    ///
    /// # Errors
    ///
    /// - [`JournalError::DiskFull`] or [`JournalError::Io`] if nothing was changed.
    /// - [`JournalError::FailedUnderWay`] if the log has stopped. Whether the checkpoint was
    ///   installed is known only after the log is reopened.
    pub(crate) async fn install(&self, staged: Staged) -> Result<(), JournalError> {
        // Each installation uses a segment. If none were preallocated, the writer would have to
        // create it and all commits would stall.
        let _turn = self.shared.installing.lock().await;
        self.shared.wait_for_segment().await;
        let done = self.shared.ask(&self.queue, |done| Task::Install(Box::new(staged), done)).await;
        match &done {
            Ok(()) => self.shared.full.copies.installed(),
            Err(error) => self.record_checkpoint_failure(error, Duration::ZERO),
        }
        done
    }
}

async fn next_deleted(
    env: Env,
    image: Option<Image>,
) -> Option<(Result<Vec<(EntityId, Seq)>, JournalError>, Option<Image>)> {
    let mut image = image?;
    let job = move || (image.next_deleted(DELETIONS_PER_CHUNK), image);
    match env.offload(job).await {
        Some((Ok(found), _)) if found.is_empty() => None,
        Some((Ok(found), image)) => Some((Ok(found), Some(image))),
        Some((Err(error), _)) => Some((Err(error), None)),
        None => Some((Err(JournalError::Closed), None)),
    }
}

fn live_of(set: &FileSet, spot: EntryLocation) -> Option<Arc<Live>> {
    set.live.iter().rev().find(|live| live.id == spot.segment).cloned()
}
