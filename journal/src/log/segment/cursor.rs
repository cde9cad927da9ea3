//! Ordered iteration over the entities of a sealed file.

use std::{collections::VecDeque, sync::Arc};

use parking_lot::Mutex;

use super::{
    index::EntityIndex,
    read_mode::{ReadMiss, ReadMode},
    sealed::Sealed,
};
use crate::{
    error::JournalError,
    id::{EntityId, ShardId},
    shard_map::ShardMap,
};

/// A filter on entity hashes. The frames of entities that it excludes are never read.
pub(crate) type HashFilter = Box<dyn Fn(u64) -> bool + Send>;

/// A position between two entities of a sealed file. Its reads block on the disk.
pub(crate) struct Cursor {
    sealed: Arc<Sealed>,
    filter: HashFilter,
    /// The next directory page to read.
    page: u64,
    /// The remaining rows of the current page.
    rows: VecDeque<(u64, u64)>,
    front: Option<(u64, EntityId, EntityIndex)>,
}

impl Cursor {
    /// Creates a cursor at the first entity that passes the filter.
    pub(crate) fn new(sealed: Arc<Sealed>, filter: HashFilter) -> Result<Self, JournalError> {
        let mut cursor = Self::unread(sealed, filter);
        cursor.rewind()?;
        Ok(cursor)
    }

    /// Creates a cursor over the entities of one shard.
    pub(crate) fn of_shard(
        sealed: Arc<Sealed>,
        map: &ShardMap,
        shard: ShardId,
    ) -> Result<Self, JournalError> {
        let map = map.clone();
        Self::new(sealed, Box::new(move |hash| map.of_hash(hash) == shard))
    }

    /// Creates a cursor after the last entity, without reading the file.
    pub(crate) fn unread(sealed: Arc<Sealed>, filter: HashFilter) -> Self {
        let page = sealed.trailer.pages;
        Self { sealed, filter, page, rows: VecDeque::new(), front: None }
    }

    /// Returns the file.
    pub(crate) fn sealed(&self) -> &Arc<Sealed> {
        &self.sealed
    }

    /// Returns the next entity and its hash.
    pub(crate) fn front(&self) -> Option<(u64, &EntityId)> {
        self.front.as_ref().map(|(hash, entity, _)| (*hash, entity))
    }

    /// If `entity` is next, returns its index in this file and advances the cursor.
    pub(crate) fn take(&mut self, entity: &EntityId) -> Result<Option<EntityIndex>, JournalError> {
        if self.front.as_ref().is_none_or(|(_, front, _)| front != entity) {
            return Ok(None);
        }
        let taken = self.front.take().map(|(_, _, index)| index);
        self.step()?;
        Ok(taken)
    }

    /// Moves to the first entity that passes the filter.
    pub(crate) fn rewind(&mut self) -> Result<(), JournalError> {
        self.page = 0;
        self.rows.clear();
        self.step()
    }

    /// Moves to the first entity at or after the given one.
    pub(crate) fn seek(&mut self, hash: u64, entity: &EntityId) -> Result<(), JournalError> {
        let page = self.sealed.first_page_reaching(hash, ReadMode::Blocking);
        self.page = page.map_err(ReadMiss::into_error)?.unwrap_or(self.sealed.trailer.pages);
        self.rows.clear();
        self.step_from(hash)?;
        while self.front().is_some_and(|front| front < (hash, entity)) {
            self.step()?;
        }
        Ok(())
    }

    fn step(&mut self) -> Result<(), JournalError> {
        self.step_from(0)
    }

    /// Moves to the next entity whose hash is at least `least`.
    fn step_from(&mut self, least: u64) -> Result<(), JournalError> {
        self.front = None;
        while self.front.is_none() {
            let Some((hash, offset)) = self.rows.pop_front() else {
                if self.page == self.sealed.trailer.pages {
                    break;
                }
                let rows = self.sealed.page(self.page, ReadMode::Blocking);
                self.rows.extend(rows.map_err(ReadMiss::into_error)?);
                self.page += 1;
                continue;
            };
            if hash >= least && (self.filter)(hash) {
                let found = self.sealed.entity_at(offset, ReadMode::Blocking);
                let (entity, index) = found.map_err(ReadMiss::into_error)?;
                self.front = Some((hash, entity, index));
            }
        }
        Ok(())
    }
}

/// The cursors with which the latest pages of listings and scrubs ended, each with that page's last
/// entity. The next page then needs no seek, which would read every file.
#[derive(Default)]
pub(crate) struct ParkedCursors(Mutex<VecDeque<(EntityId, Vec<Cursor>)>>);

impl ParkedCursors {
    /// The number of positions that are kept. Each holds a directory page for every file.
    const KEPT: usize = 6;

    pub(crate) fn park(&self, after: EntityId, cursors: Vec<Cursor>) {
        let mut parked = self.0.lock();
        parked.push_front((after, cursors));
        parked.truncate(Self::KEPT);
    }

    pub(crate) fn take(&self, after: &EntityId) -> Option<Vec<Cursor>> {
        let mut parked = self.0.lock();
        let at = parked.iter().position(|(last, _)| last == after)?;
        parked.remove(at).map(|(_, cursors)| cursors)
    }
}
