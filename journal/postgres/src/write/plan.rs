//! Deciding a shard's writes, and the rows that they add. Pure.
//!
//! Only the lease holder writes to a shard, so it can check epochs and sequence numbers in memory.
//! The database then checks that the lease and the shard's position are unchanged.

use std::{
    collections::{BTreeMap, HashMap},
    mem::take,
};

use duractor_journal::{
    AppendBatch, Appended, EntityId, EventRecord, Head, JournalError, Position, Seq, ShardId,
    ShardMap, Term,
    erasure::{Erasure, REGISTER, register_of},
};

use crate::{
    database::{Commit, Failure, Progress},
    row::{encode, end_of},
};

/// The highest sequence number to which an entity can skip. It leaves room in a `bigint`.
const MAX_SKIP: Seq = Seq(1 << 62);

pub(crate) enum Change {
    /// An atomic append. Without batches, it only finds the shard's end.
    Append(Vec<AppendBatch>),
    Claim,
    Delete {
        entity: EntityId,
        to: Seq,
        epoch: Term,
        skips: bool,
    },
}

impl Change {
    pub(super) fn batches(&self) -> &[AppendBatch] {
        if let Self::Append(batches) = self { batches } else { &[] }
    }

    pub(super) fn entities(&self) -> impl Iterator<Item = &EntityId> {
        let deleted = if let Self::Delete { entity, .. } = self { Some(entity) } else { None };
        self.batches().iter().map(|batch| &batch.entity).chain(deleted)
    }
}

/// A change's batches, and the shard after it.
pub(crate) struct Outcome {
    pub(crate) appended: Vec<Appended>,
    pub(crate) epoch: Term,
    pub(crate) end: Position,
}

/// A shard as its lease holder knows it.
pub(super) struct Owned {
    pub(super) shard: ShardId,
    /// The map when the term began. A split of the shard ends its term.
    pub(super) map: ShardMap,
    pub(super) term: Term,
    pub(super) epoch: Term,
    pub(super) index: u64,
    pub(super) registered: Seq,
    /// A cache, which has every entity of the changes that are being decided.
    pub(super) heads: HashMap<EntityId, Head>,
}

/// One commit of one shard.
pub(super) struct Plan {
    /// The shard after the commit.
    pub(super) after: Owned,
    index_before: u64,
    records: Vec<EventRecord>,
    /// The entities that are new or have events deleted, with their deletion points.
    changed: BTreeMap<EntityId, Seq>,
    pub(super) erased: Vec<Erasure>,
}

impl Plan {
    pub(super) fn new(shard: Owned) -> Self {
        let (records, changed, erased) = Default::default();
        Self { index_before: shard.index, after: shard, records, changed, erased }
    }

    pub(super) fn decide(&mut self, change: Change) -> Result<Outcome, JournalError> {
        let mut appended = Vec::new();
        match change {
            Change::Append(batches) => {
                batches.iter().try_for_each(|batch| self.check(batch))?;
                appended.extend(batches.into_iter().map(|batch| self.append(batch)));
            }
            Change::Claim => {
                self.after.epoch.0 += 1;
                self.advance();
            }
            Change::Delete { entity, to, epoch, skips } => {
                self.check_epoch(epoch)?;
                self.delete(entity, to, skips)?;
            }
        }
        Ok(Outcome { appended, epoch: self.after.epoch, end: end_of(self.after.index) })
    }

    /// Takes the rows that the decided changes add.
    pub(super) fn take_commit(&mut self) -> Result<Commit, Failure> {
        let Owned { shard, term, epoch, index, registered, .. } = self.after;
        Ok(Commit {
            shard,
            root: self.after.map.root(shard),
            term,
            index_before: self.index_before,
            after: Progress { index, registered },
            epoch,
            events: take(&mut self.records).into_iter().map(encode).collect::<Result<_, _>>()?,
            changed: take(&mut self.changed).into_iter().collect(),
            erased: self.erased.iter().map(|erasure| erasure.digest).collect(),
        })
    }

    /// Gives this commit the shard's next index. A commit that changes nothing takes none.
    fn advance(&mut self) -> u64 {
        self.after.index = self.index_before + 1;
        self.after.index
    }

    fn check_epoch(&self, epoch: Term) -> Result<(), JournalError> {
        let Owned { shard, epoch: current, .. } = self.after;
        if epoch < current {
            Err(JournalError::StaleEpoch { shard, stale: epoch, current })
        } else {
            Ok(())
        }
    }

    fn check(&self, batch: &AppendBatch) -> Result<(), JournalError> {
        self.check_epoch(batch.epoch)?;
        let head = self.after.heads[&batch.entity];
        let expected = batch.expected_seq;
        if head.last_seq == expected && head != Head::ERASED {
            return Ok(());
        }
        let entity = batch.entity.clone();
        Err(JournalError::WrongExpectedSeq { entity, expected, actual: head.last_seq })
    }

    fn append(&mut self, batch: AppendBatch) -> Appended {
        let AppendBatch { entity, epoch, expected_seq, timestamp, mut request, events } = batch;
        let index = self.advance();
        let last_seq = expected_seq.plus(events.len() as u64);
        let mut position = Position::ZERO;
        for (seq, event) in (expected_seq.0 + 1..).map(Seq).zip(events) {
            position = Position::new(index, self.records.len() as u16);
            let entity = entity.clone();
            let request = request.take_if(|_| seq == last_seq);
            let record = EventRecord { entity, seq, position, epoch, timestamp, request, event };
            self.erased.extend(Erasure::recorded_by(&record, 1));
            self.records.push(record);
        }
        // Before a split, the shard also writes the register of the new one.
        if entity.kind() == REGISTER && entity == register_of(self.after.shard, &self.after.map) {
            self.after.registered = last_seq;
        }
        if expected_seq == Seq::ZERO {
            self.changed.insert(entity.clone(), Seq::ZERO);
        }
        self.after.heads.entry(entity).or_default().last_seq = last_seq;
        Appended { last_seq, position }
    }

    fn delete(&mut self, entity: EntityId, to: Seq, skips: bool) -> Result<(), JournalError> {
        let head = self.after.heads[&entity];
        let to = if skips { to } else { to.min(head.last_seq) };
        if to <= head.deleted_to {
            return Ok(());
        }
        if to > MAX_SKIP.max(head.last_seq) {
            let reason = format!("it skips to sequence number {to}, but the limit is {MAX_SKIP}");
            return Err(JournalError::InvalidBatch { entity, reason });
        }
        self.advance();
        self.changed.insert(entity.clone(), to);
        self.after.heads.insert(entity, Head { last_seq: head.last_seq.max(to), deleted_to: to });
        Ok(())
    }
}
