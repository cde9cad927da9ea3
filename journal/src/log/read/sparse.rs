//! Finding the few entities that match a filter, without listing all the others.
//!
//! The event index finds every entity that still has an event. The rest have a deletion in some
//! file.

use std::{collections::BTreeSet, sync::Arc};

use super::follow::Follow;
use crate::{
    error::JournalError,
    follow::Filter,
    id::{EntityId, Position, ShardId},
    log::segment::{
        cursor::Cursor,
        file_set::{Files, Source},
        read_mode::{ReadMiss, ReadMode},
        sealed::{Deleting, Sealed},
    },
};

/// The most events that are read.
const MAX_EVENTS: u64 = 16_384;
/// The most entities of one kind that a sealed file remembers.
const MAX_DELETING: usize = 1_024;

/// Implements [`Indexes::few_entities`](crate::Indexes::few_entities), for the entries up to `end`.
/// Call this on a thread that may block.
pub(crate) fn few_entities(
    files: &Arc<Files>,
    (shard, end): (ShardId, Position),
    filter: &Filter,
) -> Result<Option<Vec<EntityId>>, JournalError> {
    let mut follow = Follow::new(files.clone(), shard, filter.clone(), Position::ZERO);
    // A shard that was split off does not list the events from before the split.
    if files.now().map().origin(shard).is_some() || follow.bound(end)? > MAX_EVENTS {
        return Ok(None);
    }
    let mut found = BTreeSet::new();
    while let Some(page) = follow.next(end, ReadMode::Blocking).map_err(ReadMiss::into_error)? {
        found.extend(page.records.into_iter().map(|it| (it.entity.hash64(), it.entity)));
    }
    // These are read afterwards, so they include every deletion that has hidden an event.
    let set = files.now();
    let by_name = !filter.always.is_empty();
    let mut add = |entity: &EntityId| {
        let may_match = by_name || filter.matches_entity(entity);
        found.extend(may_match.then(|| (entity.hash64(), entity.clone())));
    };
    for source in set.of(shard).iter().filter(|source| source.has_deletions()) {
        match source {
            Source::Live(live) => live.with(|index| index.with_deletions().for_each(&mut add)),
            Source::Sealed(sealed) => {
                for ((kind, is_emptied), entities) in deleting(sealed)? {
                    match entities {
                        _ if !is_emptied && !by_name => {}
                        Some(entities) => entities.iter().for_each(&mut add),
                        None if by_name
                            || filter.kinds.is_empty()
                            || filter.kinds.contains(kind) =>
                        {
                            return Ok(None);
                        }
                        None => {}
                    }
                }
            }
        }
    }
    let erased = set.erased(shard, ReadMode::Blocking).map_err(ReadMiss::into_error)?;
    let is_listed = |it: &EntityId| set.map().of(it) == shard && erased.entry(it).is_none();
    Ok(Some(found.into_iter().map(|(_, entity)| entity).filter(is_listed).collect()))
}

/// Returns the entities that have a deletion in a file. The first call reads its index.
fn deleting(sealed: &Arc<Sealed>) -> Result<&Deleting, JournalError> {
    if let Some(known) = sealed.deleting.get() {
        return Ok(known);
    }
    let mut kinds = Deleting::new();
    let mut cursor = Cursor::new(sealed.clone(), Box::new(|_| true))?;
    while let Some(entity) = cursor.front().map(|(_, entity)| entity.clone()) {
        if let Some(index) = cursor.take(&entity)?.filter(|index| index.deleted_to.is_some()) {
            let group = (entity.kind().to_owned(), index.deleted_to >= Some(index.last_seq));
            let entities = kinds.entry(group).or_insert(Some(Vec::new()));
            entities.take_if(|it| it.len() == MAX_DELETING);
            if let Some(entities) = entities {
                entities.push(entity);
            }
        }
    }
    Ok(sealed.deleting.get_or_init(|| kinds))
}
