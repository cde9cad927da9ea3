//! State of the in-memory journal, and how accepting and committing writes change it. This code is
//! pure: it does not wait, lock or run callbacks.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    sync::Arc,
};

use tokio::sync::oneshot;

use crate::{
    erasure::{Erasure, REGISTER},
    error::JournalError,
    id::{EntityId, Position, Seq, ShardId, Term},
    journal::{AppendDone, Appended, AtomicAppendCallback, Head, ReplayRange},
    record::{AppendBatch, EventRecord},
};

#[derive(Default)]
pub(super) struct State {
    pub(super) shards: Vec<Shard>,
    /// Accepted but uncommitted operations, in call order.
    pub(super) queue: VecDeque<Op>,
    /// Whether a caller is committing the queue. Other callers only add to it.
    pub(super) committing: bool,
    pub(super) held: bool,
    pub(super) closed: bool,
    pub(super) append_faults: VecDeque<Fault>,
    pub(super) read_faults: VecDeque<JournalError>,
}

#[derive(Default)]
pub(super) struct Shard {
    /// The latest accepted claim, against which writers' epochs are checked.
    pub(super) term: Term,
    /// Log index of the newest committed entry; claims and deletes are entries too.
    index: u64,
    log: BTreeMap<Position, Arc<EventRecord>>,
    streams: HashMap<EntityId, Stream>,
    /// The digests of the erased entities, which have no stream.
    erased: BTreeSet<[u8; 32]>,
    /// The last event of the erasure register.
    pub(super) registered: Seq,
}

/// The events of one entity.
#[derive(Default)]
pub(super) struct Stream {
    pub(super) head: Head,
    /// Undeleted events, starting at the sequence number after `head.deleted_to`.
    records: VecDeque<Arc<EventRecord>>,
    /// The highest sequence number, including accepted batches.
    accepted: Seq,
    /// Number of failed appends. A batch accepted before the latest failure also fails.
    failures: u64,
}

pub(super) enum Op {
    Append {
        batch: AppendBatch,
        failures: u64,
        done: AppendDone,
    },
    /// Batches to write atomically, each with its stream's failure count at acceptance.
    Together {
        batches: Vec<(AppendBatch, u64)>,
        done: AtomicAppendCallback,
    },
    Claim {
        shard: ShardId,
        term: Term,
        done: oneshot::Sender<Term>,
    },
    Delete {
        entity: EntityId,
        to: Seq,
        /// Whether `to` may be after the last event.
        skips: bool,
        done: oneshot::Sender<()>,
    },
}

pub(super) struct Fault {
    pub(super) error: JournalError,
    /// Whether the batch is written and only the acknowledgement is lost.
    pub(super) written: bool,
}

impl State {
    pub(super) fn check_open(&self) -> Result<(), JournalError> {
        if self.closed { Err(JournalError::Closed) } else { Ok(()) }
    }

    fn shard_id(&self, entity: &EntityId) -> ShardId {
        entity.shard(self.shards.len() as u16)
    }

    fn shard_mut(&mut self, entity: &EntityId) -> &mut Shard {
        let shard = self.shard_id(entity);
        &mut self.shards[usize::from(shard.0)]
    }

    pub(super) fn check_epoch(&self, entity: &EntityId, epoch: Term) -> Result<(), JournalError> {
        let shard = self.shard_id(entity);
        let current = self.shards[usize::from(shard.0)].term;
        if epoch >= current {
            return Ok(());
        }
        Err(JournalError::StaleEpoch { shard, stale: epoch, current })
    }

    /// Checks that the batch directly follows its entity's last accepted event.
    pub(super) fn check_seq(&self, batch: &AppendBatch) -> Result<(), JournalError> {
        self.check_not_erased(batch)?;
        let streams = &self.shards[usize::from(self.shard_id(&batch.entity).0)].streams;
        let actual = streams.get(&batch.entity).map_or(Seq::ZERO, |stream| stream.accepted);
        if batch.expected_seq != actual {
            return Err(wrong_seq(batch, actual));
        }
        Ok(())
    }

    fn is_erased(&self, entity: &EntityId) -> bool {
        self.shards[usize::from(self.shard_id(entity).0)].is_erased(entity)
    }

    fn check_not_erased(&self, batch: &AppendBatch) -> Result<(), JournalError> {
        if self.is_erased(&batch.entity) { Err(wrong_seq(batch, Seq::MAX)) } else { Ok(()) }
    }

    /// Reserves the batch's sequence numbers and returns the stream's failure count.
    pub(super) fn accept_seq(&mut self, batch: &AppendBatch) -> u64 {
        let streams = &mut self.shard_mut(&batch.entity).streams;
        let stream = streams.entry(batch.entity.clone()).or_default();
        stream.accepted = batch.expected_seq.plus(batch.events.len() as u64);
        stream.failures
    }

    /// Reserves an entity's sequence numbers up to `to`.
    pub(super) fn accept_skip(&mut self, entity: &EntityId, to: Seq) {
        let stream = self.shard_mut(entity).streams.entry(entity.clone()).or_default();
        stream.accepted = stream.accepted.max(to);
    }

    /// Applies a function to an entity's stream. Returns `None` if the entity never had events.
    pub(super) fn read<T>(
        &mut self,
        entity: &EntityId,
        inspect: impl FnOnce(&Stream) -> T,
    ) -> Result<Option<T>, JournalError> {
        self.check_open()?;
        if let Some(error) = self.read_faults.pop_front() {
            return Err(error);
        }
        if self.is_erased(entity) {
            return Ok(Some(inspect(&Stream { head: Head::ERASED, ..Stream::default() })));
        }
        Ok(self.shard_mut(entity).streams.get(entity).map(inspect))
    }

    /// Commits one entry and returns a closure that notifies the writer.
    pub(super) fn commit(&mut self, op: Op) -> Box<dyn FnOnce()> {
        match op {
            Op::Claim { shard, term, done } => {
                self.shards[usize::from(shard.0)].index += 1;
                // The claim stands even if the caller stopped waiting.
                Box::new(move || _ = done.send(term))
            }
            Op::Delete { entity, to, skips, done } => {
                self.shard_mut(&entity).delete(&entity, to, skips);
                Box::new(move || _ = done.send(()))
            }
            Op::Append { batch, failures, done } => {
                let result = self.commit_together(vec![(batch, failures)]).map(|all| all[0]);
                Box::new(move || done(result))
            }
            Op::Together { batches, done } => {
                let result = self.commit_together(batches);
                Box::new(move || done(result))
            }
        }
    }

    fn commit_together(
        &mut self,
        batches: Vec<(AppendBatch, u64)>,
    ) -> Result<Vec<Appended>, JournalError> {
        let failed = batches.iter().find_map(|(batch, failures)| {
            let streams = &self.shard_mut(&batch.entity).streams;
            let stream = streams.get(&batch.entity).filter(|s| s.failures != *failures)?;
            Some(wrong_seq(batch, stream.head.last_seq))
        });
        let failed =
            batches.iter().find_map(|(batch, _)| self.check_not_erased(batch).err()).or(failed);
        let fault = if failed.is_none() { self.append_faults.pop_front() } else { None };
        let written = failed.is_none() && fault.as_ref().is_none_or(|fault| fault.written);
        let Some(error) = failed.or(fault.map(|fault| fault.error)) else {
            return Ok(self.append_all(batches));
        };
        let failing = batches.iter().map(|(batch, failures)| (batch.entity.clone(), *failures));
        let failing: Vec<_> = failing.collect();
        if written {
            self.append_all(batches);
        }
        for (entity, failures) in failing {
            let stream = self.shard_mut(&entity).streams.entry(entity).or_default();
            // A stream that failed earlier was already rolled back and may have advanced since.
            if stream.failures == failures {
                stream.failures += 1;
                stream.accepted = stream.head.last_seq;
            }
        }
        Err(error)
    }

    /// Writes batches of one shard as one entry.
    fn append_all(&mut self, batches: Vec<(AppendBatch, u64)>) -> Vec<Appended> {
        let Some((first, _)) = batches.first() else { return Vec::new() };
        let entity = first.entity.clone();
        let shard = self.shard_mut(&entity);
        shard.index += 1;
        let mut offset = 0;
        let appended = batches.into_iter().map(|(batch, _)| {
            let from = offset;
            offset += batch.events.len();
            shard.append_at(batch, from)
        });
        appended.collect()
    }
}

impl Shard {
    pub(super) fn end(&self) -> Position {
        Position::after_entry(self.index)
    }

    /// Returns each entity that has deleted events, with its deletion point.
    pub(super) fn deletions(&self) -> Vec<(EntityId, Seq)> {
        let all = self.streams.iter().map(|(id, stream)| (id.clone(), stream.head.deleted_to));
        let mut found: Vec<_> = all.filter(|(_, deleted_to)| *deleted_to > Seq::ZERO).collect();
        // Sort, because the map's iteration order differs between runs.
        found.sort_unstable();
        found
    }

    /// Returns the next entities that have ever had an event, ordered by hash and id.
    pub(super) fn entities(&self, after: Option<&EntityId>, max: usize) -> Vec<EntityId> {
        let after = after.map(|after| (after.hash64(), after));
        let known = self.streams.iter().filter(|(_, stream)| stream.head.last_seq > Seq::ZERO);
        let places = known.map(|(id, _)| (id.hash64(), id));
        let mut later: Vec<_> = places.filter(|place| Some(*place) > after).collect();
        later.sort_unstable();
        later.into_iter().take(max).map(|(_, id)| id.clone()).collect()
    }

    /// Returns up to `max` records that follow `after`.
    pub(super) fn records_after(&self, after: Position, max: usize) -> Vec<EventRecord> {
        let later = self.log.range(Position::from_u64(after.to_u64().saturating_add(1))..);
        later.take(max).map(|(_, record)| EventRecord::clone(record)).collect()
    }

    /// Writes a batch into the latest entry, starting at record offset `from`.
    fn append_at(&mut self, batch: AppendBatch, from: usize) -> Appended {
        let AppendBatch { entity, epoch, expected_seq, timestamp, mut request, events } = batch;
        let stream = self.streams.entry(entity.clone()).or_default();
        let last = events.len() - 1;
        let mut appended = Appended { last_seq: expected_seq, position: Position::ZERO };
        for (n, event) in events.into_iter().enumerate() {
            appended.last_seq = appended.last_seq.next();
            appended.position = Position::new(self.index, (from + n) as u16);
            let record = Arc::new(EventRecord {
                entity: entity.clone(),
                seq: appended.last_seq,
                position: appended.position,
                epoch,
                timestamp,
                request: if n == last { request.take() } else { None },
                event,
            });
            stream.records.push_back(record.clone());
            self.log.insert(record.position, record);
        }
        stream.head.last_seq = appended.last_seq;
        if entity.kind() == REGISTER {
            let added = stream.records.iter().rev().take(last + 1);
            self.erased
                .extend(added.filter_map(|it| Erasure::recorded_by(it, 1)).map(|it| it.digest));
            self.registered = appended.last_seq;
            self.remove_erased();
        }
        appended
    }

    fn is_erased(&self, entity: &EntityId) -> bool {
        !self.erased.is_empty() && self.erased.contains(&Erasure::of(entity, 1).digest)
    }

    fn remove_erased(&mut self) {
        let erased: Vec<_> = self.streams.keys().filter(|id| self.is_erased(id)).cloned().collect();
        for stream in erased.iter().filter_map(|id| self.streams.remove(id)) {
            stream.records.iter().for_each(|record| drop(self.log.remove(&record.position)));
        }
    }

    fn delete(&mut self, entity: &EntityId, to: Seq, skips: bool) {
        self.index += 1;
        let Some(stream) = self.streams.get_mut(entity) else { return };
        while let Some(record) = stream.records.pop_front_if(|record| record.seq <= to) {
            stream.head.deleted_to = record.seq;
            self.log.remove(&record.position);
        }
        if skips && stream.head.last_seq < to {
            stream.head = Head { last_seq: to, deleted_to: to };
            stream.accepted = stream.accepted.max(to);
        }
    }
}

impl Stream {
    pub(super) fn range(&self, range: ReplayRange) -> Vec<Arc<EventRecord>> {
        let skip = range.from.0.saturating_sub(self.head.deleted_to.next().0);
        let skip = usize::try_from(skip).unwrap_or(usize::MAX);
        let most = usize::try_from(range.max).unwrap_or(usize::MAX);
        let rest = self.records.iter().skip(skip);
        rest.take_while(|record| record.seq <= range.to).take(most).cloned().collect()
    }
}

fn wrong_seq(batch: &AppendBatch, actual: Seq) -> JournalError {
    JournalError::WrongExpectedSeq {
        entity: batch.entity.clone(),
        expected: batch.expected_seq,
        actual,
    }
}
