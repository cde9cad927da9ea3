//! Finding and counting the batches of a shard that may match a filter, across the log's files.

use std::{collections::VecDeque, ops::Range};

use super::{
    plan::Plan,
    sealed::{Selected, ShardBlocks},
};
use crate::{
    error::JournalError,
    follow::Filter,
    id::{Position, ShardId},
    log::segment::{
        event_index::{Hit, live::LiveIndex, stored::MIN_EVENTS},
        file_set::{FileSet, Source},
        index::{BatchLocation, ShardIndex},
        read_mode::{ReadMiss, ReadMode},
        sealed::Sealed,
    },
};

/// Number of blocks of sealed files in which [`Lookup::count`] combines conditions exactly.
const EXACT_BLOCKS: u32 = 16;

/// The batches of one file that may match, within a range of the commit order.
pub(super) struct Window {
    pub source: Source,
    pub places: VecDeque<BatchLocation>,
    /// The end of the range, inclusive.
    pub through: Position,
}

/// The index lookups of one reader.
pub(super) struct Lookup {
    shard: ShardId,
    plan: Plan,
    /// Whether a file was newly marked to be rewritten with an index.
    pub requested_rewrite: bool,
}

impl Lookup {
    pub(super) fn new(shard: ShardId, filter: &Filter) -> Self {
        Self { shard, plan: Plan::new(filter), requested_rewrite: false }
    }

    /// Returns the files that may have records after `after`, oldest first.
    fn sources<'a>(&self, set: &'a FileSet, after: Position) -> &'a [Source] {
        let sources = set.of(self.shard);
        let is_read =
            |source: &Source| last_of(set, source, self.shard).is_some_and(|it| it <= after);
        &sources[sources.iter().rposition(is_read).map_or(0, |read| read + 1)..]
    }

    /// Returns the window that follows `after`, or `None` if there are no batches up to `end`.
    /// `set` must have been taken after `end` was applied.
    pub(super) fn window(
        &mut self,
        set: &FileSet,
        (after, end): (Position, Position),
        access: ReadMode,
    ) -> Result<Option<Window>, ReadMiss> {
        for source in self.sources(set, after) {
            let Some(label) = set.label(self.shard, source).filter(|it| after < it.through) else {
                continue;
            };
            let selected = match source {
                Source::Live(live) => live.with(|index| match index.shards.get(&label.shard) {
                    Some(index) => self.select_live(index, (after, end.min(label.through))),
                    None => Ok(None),
                })?,
                Source::Sealed(sealed) if !has_records(sealed, label.shard, after) => None,
                Source::Sealed(_) if access == ReadMode::Cached => {
                    return Err(ReadMiss::WouldBlock);
                }
                Source::Sealed(sealed) => Some(self.select_sealed(sealed, label.shard, after)?),
            };
            if let Some((mut places, through)) = selected {
                places.retain(|place| place.position <= label.through);
                let through = through.min(label.through);
                return Ok(Some(Window { source: source.clone(), places: places.into(), through }));
            }
        }
        Ok(None)
    }

    fn hits(
        &self,
        index: &ShardIndex,
        batches: &Range<usize>,
    ) -> Result<Option<Vec<Hit>>, JournalError> {
        index.events.block(batches.clone()).map_or(Ok(None), |block| self.plan.select(&block))
    }

    fn select_live(
        &self,
        index: &ShardIndex,
        range: (Position, Position),
    ) -> Result<Option<Selected>, JournalError> {
        let Some(batches) = next_batches(index, range) else { return Ok(None) };
        let through = index.places[batches.end - 1].last();
        let places = match self.hits(index, &batches)? {
            Some(hits) => hits.iter().map(|hit| index.places[hit.batch as usize]).collect(),
            None => index.places[batches].to_vec(),
        };
        Ok(Some((places, through)))
    }

    fn select_sealed(
        &mut self,
        sealed: &Sealed,
        shard: ShardId,
        after: Position,
    ) -> Result<Selected, JournalError> {
        if self.plan.uses_index()
            && let Some(Some(selected)) =
                self.query(sealed, shard, after, |it, plan| it.select(plan))
        {
            return Ok(selected);
        }
        let mut places = sealed.order(shard, after)?;
        places.retain(|place| place.last() > after);
        let through = places.last().map(BatchLocation::last).ok_or_else(|| {
            JournalError::corrupt(&sealed.path, 0, "the commit order ends before its last batch")
        })?;
        Ok((places, through))
    }

    /// Queries a file's index. If that is missing or damaged, asks for a new one and returns
    /// `None`, and the caller must do without it.
    fn query<T>(
        &mut self,
        sealed: &Sealed,
        shard: ShardId,
        after: Position,
        query: impl FnOnce(&ShardBlocks<'_>, &Plan) -> Result<T, JournalError>,
    ) -> Option<T> {
        let blocks = ShardBlocks::open(sealed, shard, after);
        let error = match blocks.and_then(|it| it.map(|it| query(&it, &self.plan)).transpose()) {
            Ok(Some(found)) => return Some(found),
            Ok(None) if sealed.trailer.events < MIN_EVENTS => return None,
            Err(JournalError::Tier { .. }) => return None,
            missing => missing.err(),
        };
        if sealed.event_index.request_rewrite() {
            self.requested_rewrite = true;
            if let Some(error) = error {
                tracing::warn!(%error, "a log file's event index is unreadable and will be rebuilt");
            }
        }
        None
    }

    /// Returns an upper bound on the number of matching events after `after`, without reading any.
    /// Call this on a thread that may block.
    pub(super) fn count(
        &mut self,
        set: &FileSet,
        (after, end): (Position, Position),
    ) -> Result<u64, JournalError> {
        let mut events = 0_u64;
        let mut budget = EXACT_BLOCKS;
        for source in self.sources(set, after) {
            let Some(label) = set.label(self.shard, source).filter(|it| after < it.through) else {
                continue;
            };
            match source {
                Source::Sealed(sealed) if !has_records(sealed, label.shard, after) => {}
                Source::Sealed(sealed) => {
                    let counted = self
                        .query(sealed, label.shard, after, |it, plan| it.count(plan, &mut budget));
                    let all = sealed.shard(label.shard).map_or(0, |row| row.events);
                    events = events.saturating_add(counted.unwrap_or(all));
                }
                Source::Live(live) => {
                    let mut at = after;
                    while let Some((found, through)) = live.with(|index| {
                        let index = index.shards.get(&label.shard);
                        index.map_or(Ok(None), |index| {
                            self.count_live(index, (at, end.min(label.through)))
                        })
                    })? {
                        (events, at) = (events.saturating_add(found), through);
                    }
                }
            }
        }
        Ok(events)
    }

    /// Counts the events of one block, and returns its last position too.
    fn count_live(
        &self,
        index: &ShardIndex,
        range: (Position, Position),
    ) -> Result<Option<(u64, Position)>, JournalError> {
        let Some(batches) = next_batches(index, range) else { return Ok(None) };
        let places = &index.places[batches.clone()];
        let events = match self.hits(index, &batches)? {
            Some(hits) => hits.iter().map(|hit| u64::from(hit.events)).sum(),
            None => places.iter().map(|place| u64::from(place.records)).sum(),
        };
        Ok(places.last().map(|place| (events, place.last())))
    }
}

/// Returns a segment's next batches after `after` and up to `end`, within one block.
fn next_batches(index: &ShardIndex, (after, end): (Position, Position)) -> Option<Range<usize>> {
    let start = index.places.partition_point(|place| place.last() <= after);
    let stop = index.places.partition_point(|place| place.position <= end);
    (start < stop).then(|| LiveIndex::first_block(start..stop))
}

/// Returns the last position that a shard has used in a file, if any.
pub(super) fn last_of(set: &FileSet, source: &Source, shard: ShardId) -> Option<Position> {
    set.label(shard, source).map(|label| label.last).filter(|last| *last > Position::ZERO)
}

fn has_records(sealed: &Sealed, shard: ShardId, after: Position) -> bool {
    sealed.shard(shard).is_some_and(|row| row.last_batch > after)
}
