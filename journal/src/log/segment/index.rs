//! The in-memory index of a segment: the locations of each entity's events, and each shard's
//! records in commit order. It is dropped when the segment is sealed, so memory use does not grow
//! with the log.

use std::collections::{BTreeMap, HashMap};

// The index is on the hot path of every event that is written, and of every event that is read
// during recovery.
use foldhash::quality::RandomState;
use indexmap::IndexMap;

use super::event_index::live::LiveIndex;
use crate::{
    id::{EntityId, Position, Seq, ShardId, Term},
    log::format::{entry::LogId, label::Outline},
};

/// Consecutive frames of one entity in a file: `len` bytes starting at `offset`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Run {
    pub first_seq: u64,
    pub last_seq: u64,
    pub offset: u64,
    pub len: u32,
}

/// The location of a batch's frame in a shard's commit order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BatchLocation {
    /// The position of the first record.
    pub position: Position,
    pub records: u32,
    pub len: u32,
    pub offset: u64,
}

impl BatchLocation {
    /// Returns the position of the last record.
    pub(crate) fn last(&self) -> Position {
        Position::from_u64(self.position.to_u64() + u64::from(self.records) - 1)
    }
}

/// One file's index entry for an entity.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct EntityIndex {
    /// Sorted by sequence number.
    pub runs: Vec<Run>,
    /// The newest event that was ever in this file or an earlier one. Zero if the file has only a
    /// deletion.
    pub last_seq: Seq,
    /// The latest deletion in this file, or `None` if older files must be consulted.
    pub deleted_to: Option<Seq>,
}

impl EntityIndex {
    /// Returns the sequence number of the entity's oldest event in this file.
    pub(crate) fn first_seq(&self) -> Option<Seq> {
        self.runs.first().map(|run| Seq(run.first_seq))
    }

    /// Returns how many events after `after` and up to `to` the file contains.
    pub(crate) fn events_between(&self, after: Seq, to: Seq) -> u64 {
        let within =
            |run: &Run| run.last_seq.min(to.0).saturating_sub(run.first_seq.max(after.0 + 1) - 1);
        self.runs.iter().map(within).sum()
    }
}

/// One file's index entry for a shard.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ShardIndex {
    /// Indexes of the shard's entities in [`SegmentIndex::entities`], in insertion order.
    pub entities: Vec<u32>,
    /// The batches, in commit order.
    pub places: Vec<BatchLocation>,
    /// The event index of those batches.
    pub events: LiveIndex,
    /// The deletions in commit order: their position, entity index and upper sequence number.
    pub deletions: Vec<(Position, u32, Seq)>,
    /// The last position used by any kind of frame.
    pub last: Position,
    /// The newest epoch.
    pub epoch: Term,
    /// The Raft term of the last entry.
    pub term: Term,
}

/// The index of one segment.
#[derive(Debug, Default)]
pub(crate) struct SegmentIndex {
    /// Stored contiguously with their hashes. A segment may have half a million entities, and
    /// growing a plain hash map of that size and touching its memory would dominate the time to
    /// open a log. Entries are never removed.
    pub entities: IndexMap<EntityId, EntityIndex, RandomState>,
    pub shards: BTreeMap<ShardId, ShardIndex>,
    pub events: u64,
    /// The last sequence number of the newest batch with each request, by its fingerprint.
    pub requests: HashMap<u64, Seq, foldhash::fast::RandomState>,
    /// The position and upper sequence number of every deletion that took effect. Searches for
    /// deletions skip segments that have none.
    deletions: HashMap<EntityId, Vec<(Position, Seq)>>,
}

impl SegmentIndex {
    /// Returns the entities that have a deletion in this segment, in any order.
    pub(crate) fn with_deletions(&self) -> impl Iterator<Item = &EntityId> {
        self.deletions.keys()
    }

    /// Indexes a batch frame.
    pub(crate) fn batch(
        &mut self,
        entity: &EntityId,
        (first_seq, last_seq): (Seq, Seq),
        shard: ShardId,
        epoch: Term,
        (place, payload): (BatchLocation, &[u8]),
    ) {
        let known = self.entity(entity, shard);
        known.runs.push(Run {
            first_seq: first_seq.0,
            last_seq: last_seq.0,
            offset: place.offset,
            len: place.len,
        });
        known.last_seq = last_seq;
        self.events += u64::from(place.records);
        let outline = Outline::read(payload);
        if let Some(request) = outline.as_ref().and_then(Outline::request_fingerprint) {
            self.requests.insert(request, last_seq);
        }
        let index = self.shard(shard, epoch, place.last());
        index.places.push(place);
        index.events.add(outline);
    }

    /// Indexes a deletion frame.
    pub(crate) fn delete(
        &mut self,
        entity: &EntityId,
        to: Seq,
        shard: ShardId,
        epoch: Term,
        position: Position,
    ) {
        let known = self.entity(entity, shard);
        known.deleted_to = known.deleted_to.max(Some(to));
        self.deletions.entry(entity.clone()).or_default().push((position, to));
        let at = self.entities.get_index_of(entity).unwrap_or_default() as u32;
        self.shard(shard, epoch, position).deletions.push((position, at, to));
    }

    /// Returns an entity's index entry, creating it if necessary.
    fn entity(&mut self, entity: &EntityId, shard: ShardId) -> &mut EntityIndex {
        let at = self.entities.get_index_of(entity).unwrap_or_else(|| {
            // If there are many entities, most have one batch, and the first push would allocate
            // space for four.
            let known = EntityIndex { runs: Vec::with_capacity(1), ..EntityIndex::default() };
            let (at, _) = self.entities.insert_full(entity.clone(), known);
            // The cast is safe, because a segment has fewer entities than bytes.
            self.shards.entry(shard).or_default().entities.push(at as u32);
            at
        });
        &mut self.entities[at]
    }

    /// Returns an estimate of the index's memory.
    pub(crate) fn bytes(&self) -> usize {
        // A vector of runs has half as much capacity again, on average.
        const BATCH: usize = size_of::<BatchLocation>() + size_of::<Run>() * 3 / 2;
        const ENTITY: usize = 180;
        let shards = self.shards.values().map(|it| it.places.len() * BATCH + it.events.bytes());
        shards.sum::<usize>() + self.entities.len() * ENTITY + self.requests.capacity() * 17
    }

    /// Returns whether any deletion took effect.
    pub(crate) fn has_deletions(&self) -> bool {
        !self.deletions.is_empty()
    }

    /// Returns an entity's latest deletion among the entries up to `upto`.
    pub(crate) fn deleted_by(&self, entity: &EntityId, upto: u64) -> Option<Seq> {
        let known = self.deletions.get(entity)?.iter();
        known.rev().find(|(position, _)| position.index() <= upto).map(|(_, to)| *to)
    }

    /// Returns an entity's earliest deletion among the entries after `upto`.
    pub(crate) fn deleted_next(&self, entity: &EntityId, upto: u64) -> Option<Seq> {
        let mut known = self.deletions.get(entity)?.iter();
        known.find(|(position, _)| position.index() > upto).map(|(_, to)| *to)
    }

    /// Records that a shard's data up to the entry `at` was replaced. Resets any later last
    /// position, which a partially applied entry may have left behind.
    pub(crate) fn replaced(&mut self, shard: ShardId, at: LogId) {
        if let Some(index) = self.shards.get_mut(&shard)
            && index.last.index() > at.index
        {
            (index.last, index.term) = (Position::new(at.index, 0), Term(at.term));
        }
    }

    /// Advances a shard's last position and epoch, and returns its index entry.
    pub(crate) fn shard(&mut self, shard: ShardId, epoch: Term, last: Position) -> &mut ShardIndex {
        let index = self.shards.entry(shard).or_default();
        index.epoch = index.epoch.max(epoch);
        index.last = index.last.max(last);
        index
    }
}
