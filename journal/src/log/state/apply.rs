//! Deterministic application of a group's entries, so that every replica reaches the same outcome
//! for each write.
//!
//! An outcome depends only on earlier entries, which also produced everything that it reads from
//! files. If a read would block, the decision is suspended and retried after the data has been
//! fetched.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    buggify::buggify,
    erasure::REGISTER,
    error::JournalError,
    id::{EntityId, Position, Seq, ShardId, Term},
    journal::{Appended, ReplayRange},
    log::{
        format::{
            codec::{
                BatchName, Name, Reader, decode_batch_head, decode_batch_name, decode_delete,
                decode_request, decode_together,
            },
            entry::{Entry, LogId, Op, Ops},
            frame::Kind,
            markers::Amended,
        },
        read::replay::Replay,
        segment::{
            active::Live,
            entries::EntryLocation,
            file_set::Files,
            head_cache::{CachedHead, HeadCache},
            index::{BatchLocation, SegmentIndex},
            read_mode::{ReadMiss, ReadMode},
        },
    },
    record::RequestId,
};

/// The outcome of one write in an applied entry.
#[derive(Debug, Clone)]
pub(crate) enum Outcome {
    /// The events were appended, or already existed because the request is a duplicate.
    Appended(Appended),
    /// All batches of an atomic append were appended.
    Together(Vec<Appended>),
    /// The deletion took effect.
    Deleted,
    /// The new writer epoch.
    Claimed(Term),
    /// Nothing changed, because of [`JournalError::StaleEpoch`] or
    /// [`JournalError::WrongExpectedSeq`].
    Rejected(JournalError),
}

/// Data that must be read before the next write can be decided.
#[derive(Debug)]
pub(crate) enum Need {
    /// The entity's highest sequence number and, if `deletions` is set, its deletion point.
    Head { entity: EntityId, deletions: bool },
    /// The entity's batch in this range that carries the request id, if any.
    Duplicate(EntityId, ReplayRange, RequestId),
}

/// The data fetched for a [`Need`].
#[derive(Debug)]
pub(crate) enum Fetched {
    Head(EntityId, CachedHead),
    /// An error means that the result is unknown. Only the caller's reply depends on it, so replicas
    /// may differ here.
    Duplicate(Result<Option<Appended>, JournalError>),
}

/// The reason that applying an entry was suspended.
#[derive(Debug)]
pub(crate) enum Pause {
    Needs(Need),
    Failed(JournalError),
}

/// A deletion that took effect: its position, its entity, and the range of deleted events (`after`
/// exclusive, `to` inclusive).
#[derive(Debug, Clone)]
pub(crate) struct Deletion {
    pub position: Position,
    pub entity: EntityId,
    pub after: Seq,
    pub to: Seq,
}

/// The state machine of a group.
#[derive(Debug, Default)]
pub(crate) struct Machine {
    shard: ShardId,
    pub epoch: Term,
    pub heads: HeadCache,
    /// The outcomes so far of an entry whose application was suspended.
    partial: Vec<Outcome>,
    fetched: Option<Result<Option<Appended>, JournalError>>,
    /// For the atomic append being decided, the head of each valid batch's entity or the error of
    /// each invalid one.
    checked: Vec<Result<CachedHead, JournalError>>,
    /// Writes that did not take effect as written, to be recorded in the next marker.
    pub amended: Vec<Amended>,
    /// Deletions, for counting reclaimable events.
    pub deletions: Vec<Deletion>,
}

/// An update that a write makes to its segment's index.
enum IndexUpdate {
    Batch(EntityId, (Seq, Seq), Term, BatchLocation, Bytes),
    Delete(EntityId, Seq, Term, Position),
    Other(Term, Position),
}

/// An entry and its location on disk.
pub(crate) struct Placed<'a> {
    pub entry: &'a Entry,
    pub spot: EntryLocation,
    pub live: &'a Arc<Live>,
}

impl Machine {
    pub(crate) fn new(shard: ShardId, epoch: Term, cached_heads: usize) -> Self {
        Self { shard, epoch, heads: HeadCache::new(cached_heads), ..Self::default() }
    }

    /// Returns whether an entry is partially applied.
    pub(crate) fn is_partially_applied(&self) -> bool {
        !self.partial.is_empty()
    }

    /// Resets the state machine after the shard's contents were replaced.
    pub(crate) fn restart(&mut self, epoch: Term) {
        self.epoch = epoch;
        self.heads.clear();
        self.partial.clear();
        self.fetched = None;
        self.checked.clear();
        self.amended.clear();
        self.deletions.clear();
    }

    /// Returns the writer epoch that a claim or a split in this entry installs.
    pub(crate) fn next_epoch(&self, id: LogId) -> Term {
        Term((self.epoch.0 + 1).max(id.term))
    }

    /// Supplies the data that was requested.
    pub(crate) fn fetched(&mut self, fetched: Fetched) {
        match fetched {
            Fetched::Head(entity, head) => self.heads.put(entity, head),
            Fetched::Duplicate(found) => self.fetched = Some(found),
        }
    }

    /// Applies an entry, returns the outcome of each write, and indexes those that took effect.
    /// After a suspension, calling it again with the same entry resumes where it stopped.
    pub(crate) fn apply(
        &mut self,
        placed: &Placed<'_>,
        files: &Files,
    ) -> Result<Vec<Outcome>, Pause> {
        let id = placed.entry.id;
        if self.partial.is_empty() && self.checked.is_empty() && buggify("heads_forgotten") {
            self.heads.clear();
        }
        let writes = placed.entry.ops().map_or(0, |ops| ops.count() as usize);
        let mut updates = Vec::with_capacity(writes + 1);
        let mut outcomes = std::mem::take(&mut self.partial);
        outcomes.reserve(writes);
        let decide = |ops| self.ops(placed, ops, files, &mut updates, &mut outcomes);
        let decided = placed.entry.ops().map_or(Ok(()), decide);
        if decided.is_ok() {
            updates.push(IndexUpdate::Other(self.epoch, last_position(placed.entry)));
        }
        self.update(placed.live, id, &mut updates);
        if let Err(pause) = decided {
            self.partial = outcomes;
            return Err(pause);
        }
        Ok(outcomes)
    }

    fn ops(
        &mut self,
        placed: &Placed<'_>,
        ops: &Ops,
        files: &Files,
        updates: &mut Vec<IndexUpdate>,
        outcomes: &mut Vec<Outcome>,
    ) -> Result<(), Pause> {
        let overhead = placed.live.framing().overhead();
        let mut offset = first_write(placed.spot, ops, overhead);
        let mut writes = ops.iter().enumerate().map(|(n, op)| {
            let at = offset;
            offset += (op.header.frame_bytes() + overhead) as u64;
            (n, op, at)
        });
        while let Some((n, op, at)) = writes.next() {
            if n < outcomes.len() {
                continue;
            }
            if op.header.kind == Kind::Together {
                let count =
                    decode_together(&op.payload).ok_or_else(|| malformed(placed.entry.id.index))?;
                let batches: Vec<_> =
                    writes.by_ref().take(count).map(|(_, op, at)| (op, at)).collect();
                let decided = self.together(placed, &batches, files, updates)?;
                for ((op, _), outcome) in batches.iter().zip(decided.iter().skip(1)) {
                    self.note_erasures(placed, (op, outcome), files, updates);
                }
                outcomes.extend(decided);
                continue;
            }
            if op.header.kind == Kind::Skip {
                let (_, placeholder, at) =
                    writes.next().ok_or_else(|| malformed(placed.entry.id.index))?;
                let outcome = self.skip(placed, (&op, &placeholder, at), files, updates)?;
                outcomes.extend([outcome.clone(), outcome]);
                continue;
            }
            let decided = match self.decide(placed.entry.id, &op, at, updates) {
                Err(Pause::Needs(Need::Head { entity, deletions })) => {
                    self.read_head(placed, (entity, deletions), files, updates)?;
                    self.decide(placed.entry.id, &op, at, updates)
                }
                decided => decided,
            };
            let outcome = decided?;
            self.note_erasures(placed, (&op, &outcome), files, updates);
            outcomes.push(outcome);
        }
        Ok(())
    }

    /// Makes the erasures in an appended batch apply to the very next write: an erased entity's
    /// head is then read again, and no batch can follow it.
    fn note_erasures(
        &mut self,
        placed: &Placed<'_>,
        (op, outcome): (&Op, &Outcome),
        files: &Files,
        updates: &mut Vec<IndexUpdate>,
    ) {
        if let Outcome::Appended(appended) = outcome
            && Reader::new(&op.payload).bytes() == Some(REGISTER.as_bytes())
        {
            self.update(placed.live, placed.entry.id, updates);
            if let Some(register) =
                decode_batch_name(&op.payload).and_then(|batch| batch.name.to_id())
            {
                files.now().register_written(self.shard, &register, appended.last_seq);
            }
            self.heads.clear();
        }
    }

    /// Loads the entity's head into the cache if that is possible without blocking.
    fn read_head(
        &mut self,
        placed: &Placed<'_>,
        (entity, deletions): (EntityId, bool),
        files: &Files,
        updates: &mut Vec<IndexUpdate>,
    ) -> Result<(), Pause> {
        // Index the earlier writes first, so that this read sees them.
        self.update(placed.live, placed.entry.id, updates);
        match files.now().known(&entity, deletions, ReadMode::Cached) {
            Ok(head) => self.heads.put(entity, head),
            Err(ReadMiss::WouldBlock) => {
                return Err(Pause::Needs(Need::Head { entity, deletions }));
            }
            Err(ReadMiss::Failed(error)) => return Err(Pause::Failed(error)),
        }
        Ok(())
    }

    /// Decides an atomic append: validates all batches without side effects, then indexes all or
    /// none. Returns the outcome of the linking frame followed by that of each batch.
    ///
    /// A duplicate request is not detected here and fails the sequence number check.
    fn together(
        &mut self,
        placed: &Placed<'_>,
        batches: &[(Op, u64)],
        files: &Files,
        updates: &mut Vec<IndexUpdate>,
    ) -> Result<Vec<Outcome>, Pause> {
        // Earlier checks remain valid after a suspension, because nothing else changes the state.
        while let Some((op, _)) = batches.get(self.checked.len()) {
            match self.check_one(placed.entry.id, op) {
                Ok(checked) => self.checked.push(checked),
                Err(Pause::Needs(Need::Head { entity, deletions })) => {
                    self.read_head(placed, (entity, deletions), files, updates)?;
                }
                Err(pause) => return Err(pause),
            }
        }
        let checked = std::mem::take(&mut self.checked);
        let index = placed.entry.id.index;
        let heads = checked.into_iter().collect::<Result<Vec<_>, _>>();
        if heads.is_err() && planted!(TogetherApart) {
            let each = batches.iter().map(|(op, at)| {
                let position = Position::new(index, op.header.position.offset());
                self.batch(op, position, *at, updates)
            });
            let each = each.collect::<Result<Vec<_>, _>>()?;
            return Ok(std::iter::once(Outcome::Together(Vec::new())).chain(each).collect());
        }
        let heads = match heads {
            Ok(heads) => heads,
            Err(error) => {
                let positions =
                    batches.iter().map(|(op, _)| Position::new(index, op.header.position.offset()));
                let rejected = positions.map(|position| self.reject(position, error.clone()));
                let rejected: Vec<_> = rejected.collect();
                return Ok(std::iter::once(Outcome::Rejected(error)).chain(rejected).collect());
            }
        };
        let mut appended = Vec::with_capacity(batches.len());
        for ((op, at), head) in batches.iter().zip(heads) {
            let (name, last) = fits(placed.entry.id, op)?;
            let entity = name.name.to_id().ok_or_else(|| malformed(placed.entry.id.index))?;
            let position = Position::new(index, op.header.position.offset());
            let end = Position::from_u64(position.to_u64() + name.count - 1);
            updates.push(batch_update(entity.clone(), &name, last, op, (position, *at)));
            self.heads.put(entity, CachedHead { last_seq: last, ..head });
            appended.push(Appended { last_seq: last, position: end });
        }
        let each: Vec<_> = appended.iter().map(|appended| Outcome::Appended(*appended)).collect();
        Ok(std::iter::once(Outcome::Together(appended)).chain(each).collect())
    }

    /// Decides a skip: indexes its placeholder as the entity's last event, and deletes all events.
    fn skip(
        &mut self,
        placed: &Placed<'_>,
        (op, placeholder, at): (&Op, &Op, u64),
        files: &Files,
        updates: &mut Vec<IndexUpdate>,
    ) -> Result<Outcome, Pause> {
        let id = placed.entry.id;
        let (batch, to) = fits(id, placeholder)?;
        let entity = batch.name.to_id().ok_or_else(|| malformed(id.index))?;
        // A suspension between the two updates would show readers a gap.
        let head = loop {
            match self.heads.get(batch.name) {
                Some((_, head)) if head.deleted_to.is_some() => break *head,
                _ => self.read_head(placed, (entity.clone(), true), files, updates)?,
            }
        };
        let position = Position::new(id.index, placeholder.header.position.offset());
        let advances = head.last_seq < to && self.check_epoch(op.header.term).is_ok();
        if advances {
            updates.push(batch_update(entity.clone(), &batch, to, placeholder, (position, at)));
            self.heads.put(entity, CachedHead { last_seq: to, ..head });
        }
        let outcome =
            self.delete(op, Position::new(id.index, op.header.position.offset()), updates);
        if !advances {
            self.amended.push(Amended { position, deleted_to: None });
        }
        outcome
    }

    /// Validates a batch and returns its entity's head before it.
    fn check_one(&mut self, id: LogId, op: &Op) -> Result<Result<CachedHead, JournalError>, Pause> {
        let (batch, _) = fits(id, op)?;
        if let Err(stale) = self.check_epoch(op.header.term) {
            return Ok(Err(stale));
        }
        let expected = Seq(batch.first_seq.0.saturating_sub(1));
        let Some((entity, head)) = self.heads.get(batch.name) else {
            return Err(need_head(batch.name, false, id.index));
        };
        if head.last_seq == expected {
            return Ok(Ok(*head));
        }
        let entity = entity.clone();
        let actual = head.last_seq;
        Ok(Err(JournalError::WrongExpectedSeq { entity, expected, actual }))
    }

    /// Decides the outcome of a write.
    fn decide(
        &mut self,
        id: LogId,
        op: &Op,
        offset: u64,
        updates: &mut Vec<IndexUpdate>,
    ) -> Result<Outcome, Pause> {
        let position = Position::new(id.index, op.header.position.offset());
        match op.header.kind {
            // The caller has already created the new shard. The new epoch fences the old map's writers.
            Kind::Split if op.header.term != self.epoch => {
                let shard = self.shard;
                let stale = op.header.term;
                let current = self.epoch;
                Ok(self.reject(position, JournalError::StaleEpoch { shard, stale, current }))
            }
            Kind::Claim | Kind::Split => {
                self.epoch = self.next_epoch(id);
                updates.push(IndexUpdate::Other(self.epoch, position));
                Ok(Outcome::Claimed(self.epoch))
            }
            Kind::Batch => self.batch(op, position, offset, updates),
            Kind::Delete => self.delete(op, position, updates),
            _ => Err(malformed(id.index)),
        }
    }

    fn check_epoch(&self, epoch: Term) -> Result<(), JournalError> {
        if epoch == self.epoch || planted!(EpochUnchecked) {
            return Ok(());
        }
        Err(JournalError::StaleEpoch { shard: self.shard, stale: epoch, current: self.epoch })
    }

    fn reject(&mut self, position: Position, error: JournalError) -> Outcome {
        self.amended.push(Amended { position, deleted_to: None });
        Outcome::Rejected(error)
    }

    fn batch(
        &mut self,
        op: &Op,
        position: Position,
        offset: u64,
        updates: &mut Vec<IndexUpdate>,
    ) -> Result<Outcome, Pause> {
        let batch = decode_batch_name(&op.payload).ok_or_else(|| malformed(position.index()))?;
        if let Err(stale) = self.check_epoch(op.header.term) {
            return Ok(self.reject(position, stale));
        }
        let expected = Seq(batch.first_seq.0.saturating_sub(1));
        let Some((entity, head)) = self.heads.get(batch.name) else {
            return Err(need_head(batch.name, false, position.index()));
        };
        let last = expected.plus(batch.count);
        let actual = head.last_seq;
        if actual == expected || planted!(SeqUnchecked) {
            head.last_seq = last;
            let end = Position::from_u64(position.to_u64() + batch.count - 1);
            updates.push(batch_update(entity.clone(), &batch, last, op, (position, offset)));
            return Ok(Outcome::Appended(Appended { last_seq: last, position: end }));
        }
        let entity = entity.clone();
        let duplicate = match actual > expected {
            true => self.find_duplicate(op, &entity, (batch.first_seq, last))?,
            false => Ok(None),
        };
        self.amended.push(Amended { position, deleted_to: None });
        let wrong = JournalError::WrongExpectedSeq { entity, expected, actual };
        let found = duplicate.and_then(|found| found.ok_or(wrong));
        Ok(found.map_or_else(Outcome::Rejected, Outcome::Appended))
    }

    /// Detects a duplicate batch: one whose request id is already stored in the same sequence
    /// number range.
    fn find_duplicate(
        &mut self,
        op: &Op,
        entity: &EntityId,
        (from, to): (Seq, Seq),
    ) -> Result<Result<Option<Appended>, JournalError>, Pause> {
        if planted!(DedupForgotten) {
            return Ok(Ok(None));
        }
        if let Some(found) = self.fetched.take() {
            return Ok(found);
        }
        let Some(request) = decode_request(&op.payload) else { return Ok(Ok(None)) };
        let range = ReplayRange { from, to, max: u64::MAX };
        Err(Pause::Needs(Need::Duplicate(entity.clone(), range, request)))
    }

    fn delete(
        &mut self,
        op: &Op,
        position: Position,
        updates: &mut Vec<IndexUpdate>,
    ) -> Result<Outcome, Pause> {
        let (name, wanted) =
            decode_delete(&op.payload).ok_or_else(|| malformed(position.index()))?;
        if let Err(stale) = self.check_epoch(op.header.term) {
            return Ok(self.reject(position, stale));
        }
        let Some((entity, CachedHead { last_seq, deleted_to: Some(deleted_to) })) =
            self.heads.get(name)
        else {
            return Err(need_head(name, true, position.index()));
        };
        let before = *deleted_to;
        let to = wanted.min(*last_seq);
        if to <= before {
            self.amended.push(Amended { position, deleted_to: None });
            return Ok(Outcome::Deleted);
        }
        *deleted_to = to;
        let entity = entity.clone();
        if to < wanted {
            self.amended.push(Amended { position, deleted_to: Some(to) });
        }
        self.deletions.push(Deletion { position, entity: entity.clone(), after: before, to });
        updates.push(IndexUpdate::Delete(entity, to, op.header.term, position));
        Ok(Outcome::Deleted)
    }

    fn update(&self, live: &Live, id: LogId, updates: &mut Vec<IndexUpdate>) {
        if updates.is_empty() {
            return;
        }
        live.with(|index| {
            for update in updates.drain(..) {
                match update {
                    IndexUpdate::Batch(entity, seqs, epoch, mut place, payload) => {
                        place.len += live.framing().overhead() as u32;
                        index.batch(&entity, seqs, self.shard, epoch, (place, &payload));
                    }
                    IndexUpdate::Delete(entity, to, epoch, position) => {
                        index.delete(&entity, to, self.shard, epoch, position);
                    }
                    IndexUpdate::Other(epoch, position) => {
                        index.shard(self.shard, epoch, position);
                    }
                }
            }
            if let Some(known) = index.shards.get_mut(&self.shard) {
                known.term = Term(id.term);
            }
        });
    }
}

/// Returns the offset of an entry's first write. Encryption adds `overhead` bytes to each.
fn first_write(spot: EntryLocation, ops: &Ops, overhead: usize) -> u64 {
    spot.offset + u64::from(spot.len) - ops.stored_bytes(overhead) as u64
}

/// Returns the index update for a batch.
fn batch_update(
    entity: EntityId,
    batch: &BatchName<'_>,
    last: Seq,
    op: &Op,
    (position, offset): (Position, u64),
) -> IndexUpdate {
    let len = op.header.frame_bytes() as u32;
    let place = BatchLocation { position, records: batch.count as u32, offset, len };
    IndexUpdate::Batch(entity, (batch.first_seq, last), op.header.term, place, op.payload.clone())
}

/// Decodes a batch's entity and sequence numbers, and returns them with its last sequence number.
fn fits(id: LogId, op: &Op) -> Result<(BatchName<'_>, Seq), Pause> {
    let batch = decode_batch_name(&op.payload).filter(|_| op.header.kind == Kind::Batch);
    let batch = batch.ok_or_else(|| malformed(id.index))?;
    let last = batch.first_seq.plus(batch.count.saturating_sub(1));
    Ok((batch, last))
}

/// Re-indexes an entry that was applied before, using the recorded amendments instead of any
/// checks. Returns `None` if its writes are malformed.
pub(crate) fn reindex(
    index: &mut SegmentIndex,
    shard: ShardId,
    (entry, spot, overhead): (&Entry, EntryLocation, usize),
    amended: impl Fn(Position) -> Option<Amended>,
) -> Option<()> {
    if let Some(ops) = entry.ops() {
        let mut offset = first_write(spot, ops, overhead);
        for op in ops.iter() {
            let position = Position::new(entry.id.index, op.header.position.offset());
            let epoch = op.header.term;
            let len = op.header.frame_bytes() + overhead;
            match (op.header.kind, amended(position)) {
                (Kind::Batch, None) => {
                    let head = decode_batch_head(&op.payload)?;
                    let last = Seq(head.first_seq.0.checked_add(head.count - 1)?);
                    let records = head.count as u32;
                    let place = BatchLocation { position, records, offset, len: len as u32 };
                    let seqs = (head.first_seq, last);
                    index.batch(&head.entity, seqs, shard, epoch, (place, &op.payload));
                }
                (Kind::Delete | Kind::Skip, amended)
                    if amended.is_none_or(|a| a.deleted_to.is_some()) =>
                {
                    let (name, to) = decode_delete(&op.payload)?;
                    let entity = name.to_id()?;
                    let to = amended.and_then(|a| a.deleted_to).unwrap_or(to);
                    index.delete(&entity, to, shard, epoch, position);
                }
                _ => {}
            }
            offset += len as u64;
        }
    }
    index.shard(shard, Term(0), last_position(entry)).term = Term(entry.id.term);
    Some(())
}

/// Returns a request to read the head of an entity that is named in the entry at `index`.
fn need_head(name: Name<'_>, deletions: bool, index: u64) -> Pause {
    let Some(entity) = name.to_id() else { return malformed(index) };
    Pause::Needs(Need::Head { entity, deletions })
}

/// Returns the last position of an entry.
fn last_position(entry: &Entry) -> Position {
    let records = entry.ops().map_or(0, Ops::records);
    Position::new(entry.id.index, records.saturating_sub(1) as u16)
}

/// Returns the failure for a malformed write in the entry at `index`.
fn malformed(index: u64) -> Pause {
    let what = format!("a write in entry {index} is malformed");
    Pause::Failed(JournalError::corrupt("the log", 0, what))
}

/// Reads the data that a decision needs. Call this on a thread that may block.
pub(crate) fn fetch(files: &Arc<Files>, need: Need) -> Result<Fetched, JournalError> {
    match need {
        Need::Head { entity, deletions } => {
            let known = files.now().known(&entity, deletions, ReadMode::Blocking);
            Ok(Fetched::Head(entity, known.map_err(ReadMiss::into_error)?))
        }
        Need::Duplicate(entity, range, request) => {
            let mut replay = Replay::new(files.clone(), entity, range);
            loop {
                let records = replay.next()?;
                let of_request = |r: &&crate::EventRecord| {
                    r.request.as_ref().is_some_and(|known| known.id == request)
                };
                if let Some(record) = records.iter().find(of_request) {
                    let (last_seq, position) = (record.seq, record.position);
                    return Ok(Fetched::Duplicate(Ok(Some(Appended { last_seq, position }))));
                }
                if records.is_empty() || replay.is_done() {
                    return Ok(Fetched::Duplicate(Ok(None)));
                }
            }
        }
    }
}
