//! Removal of deleted events from a shard's tail. Their frames stay in a file until it is
//! rewritten, and the deletion may be recorded in that file or in any newer one.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
};

use crate::{
    error::JournalError,
    id::{EntityId, Seq, ShardId},
    log::segment::{
        cursor::Cursor,
        file_set::{FileSet, Source},
        read_mode::{ReadMiss, ReadMode},
        sealed::Sealed,
    },
    record::EventRecord,
    shard_map::ShardMap,
};

/// The filter of one tail. Its reads block on the disk.
///
/// A tail that has caught up consults only the in-memory indexes of segments. One that starts at
/// the beginning would look up every entity in every newer sealed file, which takes quadratic time.
/// Once the lookups in a file have cost as much as reading its index would, the filter therefore
/// reads the index, and from then on skips the file for kinds that delete nothing in it.
pub(super) struct DeletedFilter {
    shard: ShardId,
    files: BTreeMap<PathBuf, Known>,
}

/// What the filter knows about a sealed file that has deletions.
#[derive(Default)]
struct Known {
    lookups: u64,
    /// The kinds of the shard's entities that have a deletion in the file, once they were read.
    kinds: Option<BTreeSet<String>>,
}

impl DeletedFilter {
    pub(super) fn new(shard: ShardId) -> Self {
        Self { shard, files: BTreeMap::new() }
    }

    /// Removes the records that are deleted according to `set`. They were read from `from`, which
    /// may have been replaced since.
    pub(super) fn apply(
        &mut self,
        set: &FileSet,
        from: &Source,
        records: &mut Vec<EventRecord>,
    ) -> Result<(), JournalError> {
        let mut sources: Vec<_> = set.of(self.shard).iter().rev().collect();
        sources.retain(|source| source.last_segment() >= from.first_segment());
        sources.retain(|source| source.has_deletions());
        if sources.iter().all(|source| matches!(source, Source::Live(_))) {
            self.files.clear();
        }
        if sources.is_empty() {
            return Ok(());
        }
        let entities: BTreeSet<_> = records.iter().map(|record| &record.entity).collect();
        let mut pending: Vec<_> = entities.into_iter().cloned().collect();
        let mut deleted = BTreeMap::new();
        // Search from newest to oldest, because each deletion extends further than earlier ones.
        for source in sources {
            let found = self.look_up(set.map(), source, &pending)?;
            if !found.is_empty() {
                deleted.extend(found);
                pending.retain(|entity| !deleted.contains_key(entity));
            }
        }
        records.retain(|record| deleted.get(&record.entity).is_none_or(|to| record.seq > *to));
        Ok(())
    }

    /// Returns the deletion points that one file records for these entities.
    fn look_up(
        &mut self,
        map: &ShardMap,
        source: &Source,
        entities: &[EntityId],
    ) -> Result<Vec<(EntityId, Seq)>, JournalError> {
        let mut kinds = None;
        if let Source::Sealed(sealed) = source {
            let known = self.files.entry(sealed.path.clone()).or_default();
            known.lookups += entities.len() as u64;
            if known.kinds.is_none()
                && known.lookups > sealed.trailer.entities / u64::from(map.count())
            {
                // If the index is damaged, single lookups fail only for the affected entities.
                known.kinds = deleting_kinds(sealed, map, self.shard).ok();
                known.lookups = 0;
            }
            kinds = known.kinds.as_ref();
        }
        let mut found = Vec::new();
        for entity in entities {
            if kinds.is_none_or(|kinds| kinds.contains(entity.kind())) {
                let head = source.head(entity, ReadMode::Blocking).map_err(ReadMiss::into_error)?;
                let deleted_to = head.and_then(|(_, index)| index.deleted_to);
                found.extend(deleted_to.map(|to| (entity.clone(), to)));
            }
        }
        Ok(found)
    }
}

/// Returns the kinds of a shard's entities that have a deletion in a file.
fn deleting_kinds(
    sealed: &Arc<Sealed>,
    map: &ShardMap,
    shard: ShardId,
) -> Result<BTreeSet<String>, JournalError> {
    let mut cursor = Cursor::of_shard(sealed.clone(), map, shard)?;
    let mut kinds = BTreeSet::new();
    while let Some(entity) = cursor.front().map(|(_, entity)| entity.clone()) {
        if cursor.take(&entity)?.is_some_and(|index| index.deleted_to.is_some()) {
            kinds.insert(entity.kind().to_owned());
        }
    }
    Ok(kinds)
}
