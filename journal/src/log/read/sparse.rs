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
        sealed::{Emptied, Sealed},
    },
};

/// The most events that are read.
const MAX_EVENTS: u64 = 16_384;
/// The most entities of one kind that a sealed file remembers as emptied.
const MAX_EMPTIED: usize = 1_024;

/// Implements [`Journal::few_entities`](crate::Journal::few_entities), for the entries up to `end`.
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
    let mut add = |entity: &EntityId| {
        found.extend(filter.matches_entity(entity).then(|| (entity.hash64(), entity.clone())));
    };
    for source in set.of(shard).iter().filter(|source| source.has_deletions()) {
        match source {
            Source::Live(live) => live.with(|index| index.with_deletions().for_each(&mut add)),
            Source::Sealed(sealed) => {
                for (kind, entities) in emptied(sealed)? {
                    match entities {
                        Some(entities) => entities.iter().for_each(&mut add),
                        None if filter.kinds.is_empty() || filter.kinds.contains(kind) => {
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

/// Returns the entities that a file may have left without events. The first call reads its index.
fn emptied(sealed: &Arc<Sealed>) -> Result<&Emptied, JournalError> {
    if let Some(known) = sealed.emptied.get() {
        return Ok(known);
    }
    let mut kinds = Emptied::new();
    let mut cursor = Cursor::new(sealed.clone(), Box::new(|_| true))?;
    while let Some(entity) = cursor.front().map(|(_, entity)| entity.clone()) {
        if cursor.take(&entity)?.is_some_and(|index| index.deleted_to >= Some(index.last_seq)) {
            let entities = kinds.entry(entity.kind().to_owned()).or_insert(Some(Vec::new()));
            entities.take_if(|it| it.len() == MAX_EMPTIED);
            if let Some(entities) = entities {
                entities.push(entity);
            }
        }
    }
    Ok(sealed.emptied.get_or_init(|| kinds))
}
