//! Listing of a shard's entities from the file indexes, without reading any events.

use std::collections::BTreeSet;

use crate::{
    error::JournalError,
    id::{EntityId, ShardId},
    log::segment::{
        cursor::Cursor,
        file_set::{FileSet, Source},
        read_mode::{ReadMiss, ReadMode},
    },
};

/// Returns up to `max` entities of a shard after `after`, ordered by hash and id. Returns fewer
/// only if there are no more. Call this on a thread that may block.
///
/// # Errors
///
/// Returns any read error.
pub(crate) fn entities_after(
    files: &FileSet,
    shard: ShardId,
    after: Option<&EntityId>,
    max: usize,
) -> Result<Vec<EntityId>, JournalError> {
    let shards = u64::from(files.shards().max(1));
    let is_here = move |hash: u64| hash % shards == u64::from(shard.0);
    let after = after.map(|after| (after.hash64(), after));
    let mut fresh: BTreeSet<(u64, EntityId)> = BTreeSet::new();
    let mut cursors = Vec::new();
    for source in files.of(shard) {
        match source {
            Source::Live(live) => {
                let known = live.entities(shard).map(|entity| (entity.hash64(), entity));
                fresh.extend(known.filter(|(hash, entity)| Some((*hash, entity)) > after));
            }
            Source::Sealed(sealed) if sealed.shard(shard).is_some() => {
                let mut cursor = Cursor::new(sealed.clone(), Box::new(is_here))?;
                if let Some((hash, entity)) = after {
                    cursor.seek(hash, entity)?;
                    cursor.take(entity)?;
                }
                cursors.push(cursor);
            }
            Source::Sealed(_) => {}
        }
    }
    let erased = files.erased(shard, ReadMode::Blocking).map_err(ReadMiss::into_error)?;
    let mut entities = Vec::new();
    while entities.len() < max {
        let unsealed = fresh.first().map(|(hash, entity)| (*hash, entity));
        let next = unsealed.into_iter().chain(cursors.iter().filter_map(Cursor::front)).min();
        let Some(next) = next.map(|(hash, entity)| (hash, entity.clone())) else { break };
        fresh.remove(&next);
        for cursor in &mut cursors {
            cursor.take(&next.1)?;
        }
        // The entity exists even if only a deletion was found: the deletion took effect, so it had
        // events.
        if erased.entry(&next.1).is_none() {
            entities.push(next.1);
        }
    }
    Ok(entities)
}
