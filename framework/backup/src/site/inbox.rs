//! A standby's inbox, which makes each cut atomic.
//!
//! Imported events cannot be taken back. The leader therefore first commits the frames of a cut to
//! a stream in shard 0, and applies them only once it has all. After a crash, the next leader
//! applies the rest from there, without the source. Only the first copy is applied as it arrives.

use std::time::Duration;

use duractor::{
    Seq, Timestamp,
    site::internal::{ShardChanges, SiteStream},
    storage::ShardId,
};
use duractor_journal::{NewEvent, ReplayRange};
use futures_util::TryStreamExt;

use super::{
    context::{Context, LEADER, SHORT},
    error::{Result, rejected, unavailable},
    stored::{Feed, Progress, TRIM_EVERY},
    wire::{Frame, OwnerRequest, ShardFrame, decode, encode},
};
use crate::format::{data::Data, manifest::CLOCK_STEP};

/// The names of the inbox's events. A frame is a `begin`, any number of `part`s and an empty `end`
/// or `cut`, whose timestamp is that of the cut. A crash can leave a frame without its end.
const BEGIN: &str = "begin";
const PART: &str = "part";
const END: &str = "end";
const CUT: &str = "cut";
const MAX_PART_BYTES: usize = 512 << 10;

/// The leader's handle to the inbox. Changes need the [turn](Context::turn), and fail if another
/// handle has made one since this was opened.
pub(super) struct Inbox<'a> {
    context: &'a Context,
    version: Seq,
    pub(super) progress: Progress,
}

impl<'a> Inbox<'a> {
    pub(super) async fn open(context: &'a Context) -> Result<Self> {
        context.runtime.confirm(LEADER).await?;
        let (version, progress) = context.load(SiteStream::Progress).await?;
        let inbox = Self { context, version, progress };
        inbox.report();
        Ok(inbox)
    }

    /// Returns the last time at which the applied data is known to have had all writes.
    pub(super) fn time(&self) -> Option<Timestamp> {
        let (seq, confirmed) = self.context.state().confirmed;
        let cut = self.progress.current.as_ref()?;
        Some(if seq == self.progress.applied { cut.time.max(confirmed) } else { cut.time })
    }

    pub(super) fn report(&self) {
        let time = self.time();
        self.context.state().applied = time;
    }

    /// Returns whether the data is exactly the source's at the cursor.
    pub(super) fn is_at_cursor(&self) -> bool {
        let Progress { staged, complete, applied, current, .. } = &self.progress;
        staged == complete && staged == applied && current.is_some()
    }

    pub(super) async fn save(&mut self) -> Result<()> {
        let stream = (SiteStream::Progress, self.version);
        self.version = self.context.store(stream, &self.progress, None).await?;
        self.report();
        Ok(())
    }

    /// Commits a frame together with the place after it.
    pub(super) async fn stage(&mut self, frame: &Frame, feed: Feed) -> Result<()> {
        let context = self.context;
        let journal = self.context.node.journal();
        let inbox = context.runtime.stream(SiteStream::Inbox)?;
        let mut seq = journal.head(&inbox).await?.last_seq;
        let size = (journal.limits().max_payload_bytes / 2).min(MAX_PART_BYTES);
        let mut bytes = encode(frame)?;
        let mut name = BEGIN;
        while bytes.len() > size {
            let part = NewEvent::new(std::mem::replace(&mut name, PART), 1, bytes.split_to(size));
            seq = journal.append(context.batch(inbox.clone(), seq, part).await?).await?.last_seq;
        }
        let mut last = context.batch(inbox, seq, NewEvent::new(name, 1, bytes)).await?;
        last.events.push(NewEvent::new(if frame.completes.is_some() { CUT } else { END }, 1, ""));

        let progress = &mut self.progress;
        (progress.feed, progress.staged) = (feed, seq.plus(2));
        let is_due = frame.completes.is_some() && context.settings().delay_ms == 0;
        if is_due || progress.received.is_none() || planted!(PartialCuts) {
            progress.applying = progress.staged;
        }
        if let Some(cut) = &frame.completes {
            (progress.complete, progress.received) = (progress.staged, Some(cut.clone()));
            last.timestamp = cut.time;
        }
        let stream = (SiteStream::Progress, self.version);
        self.version = context.store(stream, &self.progress, Some(last)).await?;
        Ok(())
    }

    /// Completes the cut that is being applied, and applies those that are older than `delay`.
    pub(super) async fn apply(&mut self, delay: Duration) -> Result<()> {
        self.apply_frames().await?;
        let due = self.due(delay).await?;
        if due > self.progress.applied {
            self.progress.applying = due;
            self.save().await?;
            self.apply_frames().await?;
        }
        self.trim(TRIM_EVERY).await
    }

    /// Returns the end of the last cut that is older than `delay`.
    async fn due(&self, delay: Duration) -> Result<Seq> {
        let (context, Progress { applied, complete, .. }) = (self.context, &self.progress);
        if delay.is_zero() || complete <= applied {
            return Ok(*complete);
        }
        let entity = context.runtime.stream(SiteStream::Inbox)?;
        let mut due = *applied;
        let mut chunks = context.node.journal().replay(&entity, ReplayRange::from(applied.next()));
        while let Some(chunk) = chunks.try_next().await? {
            for record in chunk.iter().filter(|it| &*it.event.name == CUT) {
                // A clock that was ahead has stamped this cut. It is applied with a later one.
                if record.timestamp.since(context.now()) > CLOCK_STEP {
                    continue;
                }
                if context.now().since(record.timestamp) < delay {
                    return Ok(due);
                }
                due = record.seq;
            }
        }
        Ok(due)
    }

    async fn apply_frames(&mut self) -> Result<()> {
        let Progress { applied, applying, .. } = self.progress;
        if applied >= applying {
            return Ok(());
        }
        let entity = self.context.runtime.stream(SiteStream::Inbox)?;
        let mut bytes = Vec::new();
        let range = ReplayRange { to: applying, ..ReplayRange::from(applied.next()) };
        let mut chunks = self.context.node.journal().replay(&entity, range);
        while let Some(chunk) = chunks.try_next().await? {
            for record in chunk {
                match &*record.event.name {
                    BEGIN => bytes = record.event.payload.to_vec(),
                    PART => bytes.extend_from_slice(&record.event.payload),
                    _ => self.apply_frame(record.seq, decode(&bytes)?).await?,
                }
            }
        }
        if self.progress.applied < applying {
            return Err(unavailable("another node has taken over the inbox"));
        }
        Ok(())
    }

    async fn apply_frame(&mut self, seq: Seq, frame: Frame) -> Result<()> {
        let context = self.context;
        let Frame { log, compacted, .. } = &frame;
        let Data { events, deletions } = frame.data.unpack()?;
        let map = context.map();
        let shards = context.runtime.divide((events, deletions), &frame.map, *compacted);
        let mut requests = Vec::new();
        for (shard, ShardChanges { events, deletions, system }) in shards.map_err(rejected)? {
            self.progress.events += events.len() as u64;
            self.progress.must_purge |= system.erases();
            let data = Data { events, deletions }.into_plain()?;
            let part = ShardFrame { seq, log: *log, compacted: *compacted, data, system };
            requests.push((shard, OwnerRequest::Apply(part)));
        }
        context.ask_owners::<()>(&map, requests).await?;
        self.progress.applied = seq;
        self.progress.current = frame.completes.or(self.progress.current.take());
        self.save().await
    }

    /// Deletes the applied frames if they have at least `events` events.
    async fn trim(&mut self, events: u64) -> Result<()> {
        let runtime = &self.context.runtime;
        let Progress { applied, must_purge, .. } = &self.progress;
        let head = self.context.node.journal().head(&runtime.stream(SiteStream::Inbox)?).await?;
        if *must_purge || *applied >= head.deleted_to.plus(events) {
            runtime.trim(SiteStream::Inbox, *applied, *must_purge).await?;
        }
        if std::mem::take(&mut self.progress.must_purge) { self.save().await } else { Ok(()) }
    }

    /// Drops the frames that are not being applied, and continues with another feed.
    pub(super) async fn reset(&mut self, feed: Feed) -> Result<()> {
        self.apply_frames().await?;
        let (time, progress) = (self.time(), &mut self.progress);
        if let Some((cut, time)) = progress.current.as_mut().zip(time) {
            cut.time = time;
        }
        let end = progress.staged;
        (progress.complete, progress.applying, progress.applied) = (end, end, end);
        (progress.feed, progress.received) = (feed, progress.current.clone());
        self.context.state().confirmed = Default::default();
        self.save().await
    }

    /// Empties the inbox of a site that is no longer a standby, so that the next erasure
    /// can purge its frames.
    pub(super) async fn clear(&mut self) -> Result<()> {
        let entity = self.context.runtime.stream(SiteStream::Inbox)?;
        let head = self.context.node.journal().head(&entity).await?;
        if head.deleted_to < head.last_seq {
            self.progress.staged = head.last_seq;
            self.reset(Feed::default()).await?;
        }
        self.trim(1).await
    }
}

/// Returns the last frame that was applied, on a node with a replica of shard 0.
pub(super) async fn applied(context: &Context) -> Result<Seq> {
    context.node.journal().barrier(LEADER).await?;
    Ok(context.load::<Progress>(SiteStream::Progress).await?.1.applied)
}

/// Applies one shard's part of a frame, on that shard's owner.
pub(super) async fn apply_here(context: &Context, shard: ShardId, frame: ShardFrame) -> Result<()> {
    let ShardFrame { seq, log, compacted, data, system } = frame;
    let lock = context.applying(shard);
    let mut early = lock.lock().await;
    let epoch = context.runtime.confirm(shard).await?;
    // A deposed leader's request must not undo the wakeups of a later frame.
    let applied = match context.runtime.is_mirrored() {
        true => context.ask_owner(LEADER, &OwnerRequest::Applied, SHORT).await?,
        false => applied(context).await?,
    };
    if seq <= applied {
        return Ok(());
    }
    let Data { events, deletions } = Data::from_plain(&data)?;
    let owner = (shard, epoch);
    let changes = ShardChanges { events, deletions, system };
    let mut still_early = context.runtime.apply(owner, changes, compacted).await?;
    // A snapshot from another source may include events that were lost.
    let (from, deletions) = std::mem::take(&mut *early);
    if from == log && !deletions.is_empty() {
        let changes = ShardChanges { deletions, ..ShardChanges::default() };
        still_early.extend(context.runtime.apply(owner, changes, false).await?);
    }
    *early = (log, still_early);
    Ok(())
}
