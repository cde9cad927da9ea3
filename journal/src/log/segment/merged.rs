//! Ordered iteration over a shard's entities in many files.
//!
//! A seek costs a few reads per sealed file, and a step touches only the files that have the entity.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use super::{
    active::Live,
    cursor::{Cursor, HashFilter},
    file_set::{Label, Source},
    index::EntityIndex,
};
use crate::{
    error::JournalError,
    id::{EntityId, ShardId},
    shard_map::ShardMap,
};

/// A position between two entities of a shard. Each file comes with a `T`. Reads block on the disk.
pub(crate) struct Merged<T> {
    files: Vec<(FileCursor, T)>,
    /// The files that have entities left, by the hash of the next one and then by age.
    fronts: BTreeSet<(u64, usize)>,
}

enum FileCursor {
    Sealed(Cursor),
    Live(LiveCursor),
}

/// A position among the entities that a segment had when the cursor was created.
struct LiveCursor {
    live: Arc<Live>,
    /// The shard under which the segment lists them, and its number of entities at that time.
    within: (ShardId, usize),
    filter: HashFilter,
    next: VecDeque<(u64, EntityId)>,
}

impl LiveCursor {
    fn read(&mut self, least: Option<u64>) {
        let found = least.map(|least| self.live.ordered(self.within, least, &self.filter));
        self.next = found.unwrap_or_default().into();
    }

    fn step(&mut self) {
        if let Some((hash, _)) = self.next.pop_front().filter(|_| self.next.is_empty()) {
            self.read(hash.checked_add(1));
        }
    }
}

impl FileCursor {
    fn front(&self) -> Option<(u64, &EntityId)> {
        match self {
            Self::Sealed(cursor) => cursor.front(),
            Self::Live(cursor) => cursor.next.front().map(|(hash, entity)| (*hash, entity)),
        }
    }

    fn seek(&mut self, to: Option<(u64, &EntityId)>) -> Result<(), JournalError> {
        match (self, to) {
            (Self::Sealed(cursor), Some((hash, entity))) => cursor.seek(hash, entity),
            (Self::Sealed(cursor), None) => cursor.rewind(),
            (Self::Live(cursor), _) => {
                cursor.read(Some(to.map_or(0, |(hash, _)| hash)));
                while cursor.next.front().is_some_and(|(hash, id)| Some((*hash, id)) < to) {
                    cursor.step();
                }
                Ok(())
            }
        }
    }
}

impl<T> Merged<T> {
    /// Creates a cursor over files that are given oldest first. It has read nothing, and is at the
    /// end until the first [`seek`](Self::seek).
    pub(crate) fn new(
        files: impl Iterator<Item = (Source, Label, T)>,
        map: &ShardMap,
        shard: ShardId,
    ) -> Self {
        let open = |(source, label, with): (Source, Label, T)| {
            let map = map.clone();
            let filter = Box::new(move |hash| map.of_hash(hash) == shard);
            let cursor = match source {
                Source::Sealed(sealed) => FileCursor::Sealed(Cursor::unread(sealed, filter)),
                Source::Live(live) => {
                    let within = (label.shard, live.with(|index| index.entities.len()));
                    FileCursor::Live(LiveCursor { live, within, filter, next: VecDeque::new() })
                }
            };
            (cursor, with)
        };
        Self { files: files.map(open).collect(), fronts: BTreeSet::new() }
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = &T> {
        self.files.iter().map(|(_, with)| with)
    }

    /// Drops the files that are not wanted.
    pub(crate) fn retain(&mut self, is_wanted: impl Fn(&T) -> bool) {
        self.files.retain(|(_, with)| is_wanted(with));
        self.arrange();
    }

    /// Moves to the first entity, or to the first at or after the given one.
    pub(crate) fn seek(&mut self, entity: Option<&EntityId>) -> Result<(), JournalError> {
        self.resume(entity, Vec::new())
    }

    /// Like [`seek`](Self::seek), but uses the [cursors](Self::into_cursors) that an iteration over
    /// the same shard and sealed files has left at that place.
    pub(crate) fn resume(
        &mut self,
        entity: Option<&EntityId>,
        cursors: Vec<Cursor>,
    ) -> Result<(), JournalError> {
        let (to, mut cursors) = (entity.map(|it| (it.hash64(), it)), cursors.into_iter());
        let moved = self.files.iter_mut().try_for_each(|(cursor, _)| {
            if let FileCursor::Sealed(cursor) = cursor
                && let Some(parked) = cursors.next()
            {
                *cursor = parked;
                return Ok(());
            }
            cursor.seek(to)
        });
        self.arrange();
        moved
    }

    /// Returns the cursors of the sealed files.
    pub(crate) fn into_cursors(self) -> Vec<Cursor> {
        let sealed = |(cursor, _)| match cursor {
            FileCursor::Sealed(cursor) => Some(cursor),
            FileCursor::Live(_) => None,
        };
        self.files.into_iter().filter_map(sealed).collect()
    }

    fn arrange(&mut self) {
        let fronts = self.files.iter().enumerate();
        self.fronts = fronts.filter_map(|(at, (it, _))| Some((it.front()?.0, at))).collect();
    }

    /// Returns the files whose next entity has this hash, oldest first.
    fn at(&self, hash: u64) -> impl Iterator<Item = usize> {
        self.fronts.range((hash, 0)..=(hash, usize::MAX)).map(|(_, at)| *at)
    }

    /// Returns the next entity.
    pub(crate) fn front(&self) -> Option<&EntityId> {
        let (hash, _) = self.fronts.first()?;
        self.at(*hash).filter_map(|at| Some(self.files[at].0.front()?.1)).min()
    }

    /// Moves past an entity, and calls `each` for every file in which it was next, oldest first. A
    /// sealed file comes with the entity's index.
    pub(crate) fn take(
        &mut self,
        entity: &EntityId,
        mut each: impl FnMut(&T, Option<EntityIndex>),
    ) -> Result<(), JournalError> {
        let hash = entity.hash64();
        let has_entity = |at: &usize| self.files[*at].0.front() == Some((hash, entity));
        for at in Vec::from_iter(self.at(hash).filter(has_entity)) {
            let (cursor, with) = &mut self.files[at];
            self.fronts.remove(&(hash, at));
            let index = match cursor {
                FileCursor::Sealed(cursor) => cursor.take(entity)?,
                FileCursor::Live(cursor) => {
                    cursor.step();
                    None
                }
            };
            self.fronts.extend(cursor.front().map(|(hash, _)| (hash, at)));
            each(with, index);
        }
        Ok(())
    }
}
