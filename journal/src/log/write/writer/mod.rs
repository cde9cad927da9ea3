//! The log's single writer. It takes all queued tasks, writes and syncs them, and only then
//! notifies the callers: group commit without a timer.
//!
//! Every segment starts with the carried-over state of each group, and the groups' applied
//! positions piggyback on group commits. Entries that do not fit wait for disk space. Markers, and
//! votes of groups with no waiting entries, continue to be written to the space reserved for them.
//!
//! A group commit is proven durable by the next one. If none follows soon, the writer writes a
//! durability mark instead.

mod install;

use std::{
    collections::VecDeque,
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::mpsc::UnboundedReceiver,
    time::{Instant, timeout_at},
};

use super::preallocate::{PreallocatedSegments, RETRY};
use crate::{
    buggify::buggify,
    encryption::TRAILER_BYTES,
    error::JournalError,
    id::{Position, ShardId, Term},
    log::{
        format::{
            entry::{Entry, LogId},
            frame::{HEADER_BYTES, Header, Kind},
            layout::RESERVED_BYTES,
            markers::{encode_applied, encode_begin, encode_carried, encode_vote},
        },
        segment::{active::Live, entries::EntryLocation},
        state::{
            group_state::{Mark, Marked},
            shared::{Flushed, LogContext, SharedLock, State, Task},
        },
    },
};

/// Maximum number of tasks taken from the queue at once.
const MAX_TASKS: usize = 8192;
/// Maximum size of one group commit, excluding its last entry.
const MAX_COMMIT_BYTES: usize = 4 << 20;
/// How long a group commit waits for sealing: a fraction of the heartbeat interval.
const SEALING_TIMEOUT: Duration = Duration::from_millis(10);

/// A write that arrives during a durability mark waits for it. To keep that rare on a slow disk,
/// the log must have been idle for this many times the duration of the last group commit.
const IDLE_COMMITS: u32 = 10;
/// The limit for that extension of the idle time.
const MAX_IDLE_EXTENSION: Duration = Duration::from_secs(2);

/// A buffered write and its completion callback.
enum Staged {
    Entries {
        shard: ShardId,
        spots: Vec<(LogId, EntryLocation)>,
        bytes: usize,
        done: Option<Flushed>,
    },
    Vote {
        shard: ShardId,
        vote: Bytes,
        done: Flushed,
    },
    Marked {
        shard: ShardId,
        marked: Marked,
    },
    Callback(Flushed),
}

impl Staged {
    fn into_callback(self) -> Option<Flushed> {
        match self {
            Self::Entries { done, .. } => done,
            Self::Vote { done, .. } | Self::Callback(done) => Some(done),
            Self::Marked { .. } => None,
        }
    }
}

/// State of the writer task.
pub(crate) struct Writer {
    /// Dropped before the queue, so that the directory is unlocked once the queue is closed.
    #[expect(dead_code, reason = "held only to keep the directory locked")]
    lock: SharedLock,
    shared: Arc<LogContext>,
    preallocated: Arc<Mutex<PreallocatedSegments>>,
    queue: UnboundedReceiver<Task>,
    /// Tasks taken from the queue for this group commit.
    tasks: VecDeque<Task>,
    /// Entries waiting for disk space, and the votes queued behind them, in order.
    parked: Vec<Task>,
    active: Arc<Live>,
    /// Offset of the next group commit.
    end: u64,
    /// Whether the carried-over state is already in the segment or the buffer.
    carried: bool,
    buffer: Vec<u8>,
    staged: Vec<Staged>,
    /// When to write a durability mark, if nothing proves the last group commit durable yet.
    mark_at: Option<Instant>,
    /// Whether the buffer has a vote or membership whose older copy may be removed by sealing.
    /// Recovery could not restore those, so they get a durability mark before they are relied on.
    supersedes_state: bool,
    closed: bool,
}

impl Writer {
    pub(crate) fn new(
        shared: Arc<LogContext>,
        preallocated: Arc<Mutex<PreallocatedSegments>>,
        (queue, lock): (UnboundedReceiver<Task>, SharedLock),
        (active, end): (Arc<Live>, u64),
    ) -> Self {
        let writer = Self {
            lock,
            shared,
            preallocated,
            queue,
            tasks: VecDeque::new(),
            parked: Vec::new(),
            active,
            end,
            carried: false,
            buffer: Vec::new(),
            staged: Vec::new(),
            mark_at: None,
            supersedes_state: false,
            closed: false,
        };
        writer.publish_space();
        writer
    }

    /// Runs until the log is closed, fails or is dropped.
    pub(crate) async fn run(mut self) {
        // Mark the recovered data as durable. The marker also makes the next group commit start at
        // a different offset than a torn one, so that no leftover frame can chain to it.
        if let Err(error) = self.mark_end() {
            self.fail(&error);
        }
        while !self.closed && self.take_tasks().await {
            Self::wait_for_sealing(&self.shared).await;
            while let Some(task) = self.tasks.pop_front() {
                self.perform(task);
            }
            self.commit();
            self.mark_if_idle();
        }
        self.shared.stop(State::Closed);
        self.reject_all(&JournalError::Closed);
        self.shared.wake_all();
    }

    /// Writes a durability mark if one is due.
    fn mark_if_idle(&mut self) {
        if self.mark_at.take_if(|at| *at <= Instant::now()).is_some()
            && !self.shared.is_stopped()
            && let Err(error) = self.mark_end()
        {
            self.fail(&error);
        }
    }

    /// Waits for tasks, putting parked ones first, or until a retry or a durability mark is due.
    /// Returns `false` if the queue is closed.
    async fn take_tasks(&mut self) -> bool {
        let mut taken = Vec::new();
        let retry_at = (!self.parked.is_empty()).then(|| Instant::now() + RETRY);
        let received = self.queue.recv_many(&mut taken, MAX_TASKS);
        let more = match retry_at.into_iter().chain(self.mark_at).min() {
            Some(due) => timeout_at(due, received).await != Ok(0),
            None => received.await > 0,
        };
        self.tasks.extend(self.parked.drain(..).chain(taken));
        more
    }

    fn perform(&mut self, task: Task) {
        if let Err(failed) = self.shared.check_not_failed() {
            return self.reject(task, &failed);
        }
        if self.closed {
            return self.reject(task, &JournalError::Closed);
        }
        match task {
            // Preserve the order of each group's entries.
            append @ Task::Append { .. } if !self.parked.is_empty() => self.parked.push(append),
            Task::Append { shard, entries, bytes, done } => {
                self.append(shard, entries, bytes, done);
            }
            // A vote must not overtake its group's entries: once a vote is durable, Raft assumes
            // that everything it submitted earlier is durable too.
            vote @ Task::Vote { shard, .. } if self.is_parked(shard) => self.parked.push(vote),
            Task::Vote { shard, vote, done } => self.vote(shard, vote, done),
            Task::Mark(done) => match self.mark_all() {
                Ok(()) => self.staged.push(Staged::Callback(done)),
                Err(error) => done(Err(error)),
            },
            Task::Roll(done) => {
                self.commit();
                let rolled = self.roll(0);
                self.commit();
                drop(done.send(rolled.and_then(|()| self.shared.check_not_failed())));
            }
            Task::Install(staged, done) => self.install(*staged, done),
            Task::CarryOver(shard, done) => self.bring_over(shard, self.left_behind(shard), done),
            Task::RewriteUnapplied(shard, done) => self.renew(shard, done),
            Task::Close => self.close(),
            Task::Stop => self.closed = true,
        }
        if self.buffer.len() >= MAX_COMMIT_BYTES || buggify("early_commit") {
            self.commit();
        }
    }

    /// Returns whether a group has entries waiting for disk space.
    fn is_parked(&self, of: ShardId) -> bool {
        let waits = |task: &Task| matches!(task, Task::Append { shard, .. } if *shard == of);
        self.parked.iter().any(waits)
    }

    /// Applies backpressure so that writes do not outrun sealing, because full segments keep their
    /// index in memory until they are sealed.
    ///
    /// One segment over the limit is tolerated, since under load sealing only starts at that point.
    /// The writer does not wait if sealing is itself waiting for groups to release their entries.
    /// It also never waits long, because votes and heartbeat responses are delayed too: a merge can
    /// take seconds, and a leader whose followers were silent for that long would be deposed.
    pub(crate) async fn wait_for_sealing(shared: &LogContext) {
        let until = Instant::now() + SEALING_TIMEOUT;
        while shared.sealing_is_due(shared.config.unsealed_segments + 1)
            && !shared.sealing_stalled.load(Ordering::Acquire)
            && !shared.is_stopped()
        {
            tracing::trace!("appends are waiting for segments to be sealed");
            if timeout_at(until, shared.sealed_one.notified()).await.is_err() {
                return;
            }
        }
    }

    /// Stages the entries that fit, and parks the rest.
    fn append(&mut self, shard: ShardId, entries: Vec<Entry>, bytes: usize, done: Flushed) {
        let mut entries = VecDeque::from(entries);
        let mut spots = Vec::with_capacity(entries.len());
        while let Some(entry) = entries.front() {
            let begin = encode_begin(entry);
            let ops = entry.ops().map_or(0, |ops| ops.stored_bytes(self.overhead()));
            let len = self.stored(&begin) + ops;
            if !self.fits(len, true) {
                // The entries staged so far go into the current segment.
                let staged = std::mem::take(&mut spots);
                self.staged.push(Staged::Entries { shard, spots: staged, bytes: 0, done: None });
                if let Err(error) = self.make_space(len, true) {
                    return self.park(error, (shard, entries.into(), bytes, done));
                }
            }
            spots.push((entry.id, self.stage_entry(shard, entry, begin, len)));
            entries.pop_front();
        }
        self.staged.push(Staged::Entries { shard, spots, bytes, done: Some(done) });
    }

    /// Defers entries until disk space is available. Earlier entries of the same append may already
    /// be written.
    fn park(
        &mut self,
        error: JournalError,
        (shard, entries, bytes, done): (ShardId, Vec<Entry>, usize, Flushed),
    ) {
        let in_flight = |error: JournalError| match error {
            JournalError::FailedUnderWay { cause } => JournalError::FailedUnderWay { cause },
            error => JournalError::FailedUnderWay { cause: error.to_string() },
        };
        let done: Flushed = Box::new(move |result| done(result.map_err(in_flight)));
        let task = Task::Append { shard, entries, bytes, done };
        if !self.shared.config.waits_for_space && self.shared.check_not_failed().is_ok() {
            self.fail(&io::Error::other(error.to_string()));
        }
        if self.shared.check_not_failed().is_err() {
            return self.reject(task, &error);
        }
        tracing::debug!(%error, "log entries are waiting for disk space");
        self.parked.push(task);
    }

    fn stage_entry(
        &mut self,
        shard: ShardId,
        entry: &Entry,
        begin: Vec<u8>,
        len: usize,
    ) -> EntryLocation {
        let spot = EntryLocation {
            segment: self.active.id,
            offset: self.end + self.buffer.len() as u64,
            len: len as u32,
        };
        let index = entry.id.index;
        let framing = self.active.framing();
        let header = self.header(Kind::Entry, shard, &begin);
        let header =
            Header { position: Position::new(index, 0), term: Term(entry.id.term), ..header };
        framing.push(&mut self.buffer, self.end, header, &begin);
        if let Some(ops) = entry.ops() {
            let mut rest = &ops.bytes()[..];
            while let Some(header) = Header::parse(rest) {
                let position = Position::new(index, header.position.offset());
                let header = Header { flush: self.end as u32, position, ..header };
                let (frame, next) = rest.split_at(header.frame_bytes());
                framing.push(&mut self.buffer, self.end, header, frame);
                rest = next;
            }
        }
        spot
    }

    fn vote(&mut self, shard: ShardId, vote: Bytes, done: Flushed) {
        let frame = encode_vote(&vote);
        if !self.fits(self.stored(&frame), false)
            && let Err(error) = self.make_space(self.stored(&frame), false)
        {
            tracing::error!(%error, "no disk space to write a Raft vote");
            return done(Err(error));
        }
        self.push_frame(Kind::Vote, shard, &frame);
        self.staged.push(Staged::Vote { shard, vote, done });
    }

    /// Returns the number of bytes that encryption adds to each frame.
    fn overhead(&self) -> usize {
        self.shared.config.keyring.as_ref().map_or(0, |_| TRAILER_BYTES)
    }

    /// Returns the space that a frame needs in a segment.
    fn stored(&self, frame: &[u8]) -> usize {
        frame.len() + self.overhead()
    }

    /// Returns whether the segment has space for `bytes` of frames.
    fn has_space(&self, bytes: usize) -> bool {
        let used = self.end + (self.buffer.len() + bytes) as u64 + RESERVED_BYTES;
        used <= self.active.capacity
    }

    /// Returns whether `bytes` of frames can be staged in the current segment. Entries must leave
    /// the reserve free unless the next segment is ready.
    fn fits(&self, bytes: usize, entries: bool) -> bool {
        let next_is_ready = self.shared.space.spare.load(Ordering::Acquire) > 0;
        let kept = if entries && !next_is_ready { self.shared.reserve() as usize } else { 0 };
        if entries && next_is_ready && buggify("early_segment") {
            return false;
        }
        // Once encryption is enabled, no entry is written to an unencrypted segment.
        let is_allowed = !entries || self.active.framing().overhead() == self.overhead();
        is_allowed && self.carried && self.has_space(bytes + kept)
    }

    /// Makes space for `bytes` of frames in this segment or the next.
    fn make_space(&mut self, bytes: usize, entries: bool) -> Result<(), JournalError> {
        if !self.carried && !self.carry_here() {
            self.commit();
            return match self.roll(bytes as u64) {
                Err(_) if !entries && self.has_space(bytes) => Ok(()),
                rolled => rolled,
            };
        }
        if entries && !self.fits(bytes, true) {
            self.preallocated().prepare_for(&self.shared, bytes as u64)?;
        }
        if self.fits(bytes, entries) {
            return Ok(());
        }
        self.commit();
        self.roll(bytes as u64)
    }

    fn preallocated(&self) -> parking_lot::MutexGuard<'_, PreallocatedSegments> {
        self.preallocated.lock()
    }

    /// Stages the carried-over state in this segment. Returns `false` if it does not fit.
    fn carry_here(&mut self) -> bool {
        let carried = self.carried_state(self.active.id);
        self.carried = self.has_space(carried.iter().map(|(_, frame, _)| self.stored(frame)).sum());
        if self.carried {
            self.stage_carried(carried);
        }
        self.carried
    }

    /// Stages markers for all groups, so that their state does not depend on earlier segments.
    fn mark_all(&mut self) -> Result<(), JournalError> {
        let staged = if self.carried { self.marks() } else { self.carry_here() };
        if staged {
            return Ok(());
        }
        self.commit();
        self.roll(0)
    }

    fn carried_state(&self, segment: u64) -> Vec<(ShardId, Vec<u8>, Mark)> {
        let of = |group: &Arc<crate::log::state::group_state::Group>| {
            let (carried, mark) = group.replica().carry(segment)?;
            Some((group.shard, encode_carried(&carried), mark))
        };
        self.shared.groups.iter().filter_map(of).collect()
    }

    fn stage_carried(&mut self, carried: Vec<(ShardId, Vec<u8>, Mark)>) {
        for (shard, frame, mark) in carried {
            self.shared.group(shard).replica().stage(&mark);
            self.supersedes_state = true;
            self.push_frame(Kind::Group, shard, &frame);
            self.staged.push(Staged::Marked { shard, marked: mark.marked });
        }
    }

    /// Stages the applied positions that have changed. Returns `false` if some did not fit; those
    /// are written at the start of the next segment.
    fn marks(&mut self) -> bool {
        let mut all = true;
        let shared = self.shared.clone();
        for group in shared.groups.iter() {
            if !group.unmarked.swap(false, Ordering::AcqRel) {
                continue;
            }
            let mut replica = group.replica();
            let Some((applied, mark)) = replica.mark(self.active.id) else { continue };
            let frame = encode_applied(&applied);
            if !self.has_space(self.stored(&frame)) {
                group.unmarked.store(true, Ordering::Release);
                all = false;
                continue;
            }
            replica.stage(&mark);
            drop(replica);
            self.supersedes_state |= applied.membership.is_some();
            self.push_frame(Kind::Applied, group.shard, &frame);
            self.staged.push(Staged::Marked { shard: group.shard, marked: mark.marked });
        }
        all
    }

    /// Writes and syncs the staged data, then runs the callbacks.
    fn commit(&mut self) {
        if self.staged.is_empty() {
            return;
        }
        if self.carried {
            self.marks();
        }
        if !self.buffer.is_empty()
            && let Err(error) = self.write_commit()
        {
            return self.fail(&error);
        }
        self.publish_space();
        let mut staged = std::mem::take(&mut self.staged);
        for what in &mut staged {
            self.publish(what);
        }
        self.shared
            .sync_latency
            .commit_finished(|| self.shared.queued_bytes.load(Ordering::Relaxed) > 0);
        staged.drain(..).filter_map(Staged::into_callback).for_each(|done| done(Ok(())));
        self.staged = staged;
    }

    /// Writes the buffer as a group commit, and writes or schedules its durability mark.
    fn write_commit(&mut self) -> io::Result<()> {
        let began = Instant::now();
        self.write_buffer()?;
        let Some(idle_ms) = self.shared.config.idle_mark_ms else { return Ok(()) };
        if std::mem::take(&mut self.supersedes_state) {
            return self.mark_end();
        }
        let now = Instant::now();
        let extension = ((now - began) * IDLE_COMMITS).min(MAX_IDLE_EXTENSION);
        self.mark_at = now.checked_add(Duration::from_millis(idle_ms).max(extension));
        Ok(())
    }

    /// Records that a staged write is durable.
    fn publish(&self, staged: &mut Staged) {
        match staged {
            Staged::Entries { shard, spots, bytes, .. } => {
                let group = self.shared.group(*shard);
                self.shared.change(group, |replica| {
                    for (id, spot) in &*spots {
                        replica.entries.place(*id, *spot);
                    }
                });
                group.durable.notify_waiters();
                self.shared.queued_bytes.fetch_sub(*bytes, Ordering::Relaxed);
            }
            Staged::Vote { shard, vote, .. } => {
                self.shared.group(*shard).replica().vote = Some(std::mem::take(vote));
            }
            Staged::Marked { shard, marked } => {
                let deletions =
                    self.shared.group(*shard).replica().on_marker_durable(marked.clone());
                self.shared.count_dead(deletions);
            }
            Staged::Callback(_) => {}
        }
    }

    fn publish_space(&self) {
        let free_space = self.active.capacity.saturating_sub(self.end + RESERVED_BYTES);
        self.shared.space.active.store(free_space, Ordering::Release);
        self.active.written.store(self.end, Ordering::Release);
    }

    /// Stops the log after a failed write or fsync. The affected data may or may not be on disk.
    fn fail(&mut self, error: &io::Error) {
        let cause = format!("{}: {error}", self.active.path.display());
        self.shared.stop(State::Failed(cause.clone()));
        self.buffer.clear();
        for done in std::mem::take(&mut self.staged).into_iter().filter_map(Staged::into_callback) {
            done(Err(JournalError::FailedUnderWay { cause: cause.clone() }));
        }
        self.reject_all(&JournalError::Failed { cause: cause.clone() });
        self.shared.wake_all();
        // Log last, because this panics if the logger cannot write to the same disk.
        tracing::error!(%cause, "the log has failed and accepts no more writes");
    }

    /// Rejects all waiting tasks.
    fn reject_all(&mut self, error: &JournalError) {
        let queued = std::iter::from_fn(|| self.queue.try_recv().ok());
        let tasks: Vec<_> =
            self.parked.drain(..).chain(self.tasks.drain(..)).chain(queued).collect();
        for task in tasks {
            self.reject(task, error);
        }
    }

    fn reject(&mut self, task: Task, error: &JournalError) {
        self.closed |= matches!(task, Task::Close | Task::Stop);
        self.shared.reject(task, error.clone());
    }

    /// Ends the segment and starts the next one, with space for the carried-over state plus `bytes`
    /// of frames. The buffer must be empty.
    fn roll(&mut self, bytes: u64) -> Result<(), JournalError> {
        self.shared.check_not_failed()?;
        let taken = {
            let mut preallocated = self.preallocated();
            let carried = self.carried_state(preallocated.next_id());
            let free_space =
                carried.iter().map(|(_, frame, _)| self.stored(frame) as u64).sum::<u64>() + bytes;
            preallocated.take(&self.shared, free_space).map(|next| (next, carried))
        };
        let (next, carried) = taken.inspect_err(|error| {
            tracing::warn!(%error, "failed to create a log segment; entries are rejected until \
                                    one can be created");
        })?;
        self.control_frame(Kind::End);
        if let Err(error) = self.write_buffer() {
            self.fail(&error);
            return Err(JournalError::Failed { cause: error.to_string() });
        }
        self.publish_space();
        let next = Arc::new(next);
        self.active = next.clone();
        self.end = next.end();
        self.carried = true;
        self.stage_carried(carried);
        self.shared.files.change(|set| set.live.push(next));
        self.publish_space();
        let full = self.shared.files.now().live.len() - 1;
        if full > self.shared.unsealed_segments() + 1 {
            tracing::warn!(
                segments = full,
                "more full segments are waiting to be sealed than configured"
            );
        }
        self.shared.work.notify_one();
        Ok(())
    }

    /// Closes the log gracefully.
    fn close(&mut self) {
        self.closed = true;
        if self.shared.groups.iter().any(|group| group.unmarked.load(Ordering::Acquire)) {
            let _ = if self.carried { self.marks() } else { self.carry_here() };
        }
        self.commit();
        if self.shared.check_not_failed().is_ok()
            && let Err(error) = self.mark_end()
        {
            tracing::warn!(%error, "failed to write the shutdown marker while closing the log");
        }
    }

    /// Writes a marker stating that all earlier data is durable, so that recovery can distinguish
    /// corruption from a torn tail.
    fn mark_end(&mut self) -> io::Result<()> {
        self.mark_at = None;
        if planted!(LeftoverTail) || self.end + HEADER_BYTES as u64 > self.active.capacity {
            return Ok(());
        }
        self.control_frame(Kind::Mark);
        self.write_buffer()?;
        self.publish_space();
        Ok(())
    }

    fn control_frame(&mut self, kind: Kind) {
        self.push_frame(kind, ShardId(0), &[0; HEADER_BYTES]);
    }

    /// Appends `frame`, which starts with space for its header, to the buffer and stamps it for its
    /// offset.
    fn push_frame(&mut self, kind: Kind, shard: ShardId, frame: &[u8]) {
        let header = self.header(kind, shard, frame);
        self.active.framing().push(&mut self.buffer, self.end, header, frame);
    }

    /// Returns the header of a frame in the current group commit.
    fn header(&self, kind: Kind, shard: ShardId, frame: &[u8]) -> Header {
        Header { flush: self.end as u32, shard, ..Header::new(kind, frame.len() - HEADER_BYTES) }
    }

    fn write_buffer(&mut self) -> io::Result<()> {
        self.active.file.write_at(self.end, &self.buffer)?;
        let began = Instant::now();
        if !planted!(AckBeforeFsync) {
            self.active.file.sync_data()?;
        }
        self.shared.fsyncs.record(began.elapsed());
        self.end += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.shared.panicked("the log writer");
        }
    }
}
