//! Listing of a shard's entities from the file indexes.

use std::{collections::BTreeSet, sync::Arc};

use super::replay::read_frames;
use crate::{
    error::JournalError,
    id::{EntityId, Seq, ShardId},
    journal::ListedEntity,
    log::format::{codec::Decoder, frame::Kind},
    log::segment::{
        cursor::Cursor,
        file_set::{FileSet, Source},
        index::{EntityIndex, Run},
        read_mode::{ReadMiss, ReadMode},
    },
};

/// Returns up to `max` entities of a shard after `after`, ordered by hash and id. Returns fewer
/// only if there are no more. Call this on a thread that may block.
///
/// Each entity of `kind` comes with the name of its newest event, which takes one more read.
pub(crate) fn list(
    files: &FileSet,
    shard: ShardId,
    kind: Option<&str>,
    after: Option<&EntityId>,
    max: usize,
) -> Result<Vec<ListedEntity>, JournalError> {
    let after = after.map(|after| (after.hash64(), after));
    let mut fresh: BTreeSet<(u64, EntityId)> = BTreeSet::new();
    let mut cursors = Vec::new();
    for source in files.of(shard) {
        let Some(label) = files.label(shard, source) else { continue };
        match source {
            Source::Live(live) => {
                let known = live.entities(label.shard).filter(|entity| files.owns(shard, entity));
                let known = known.map(|entity| (entity.hash64(), entity));
                fresh.extend(known.filter(|(hash, entity)| Some((*hash, entity)) > after));
            }
            Source::Sealed(sealed) => {
                let mut cursor = Cursor::of_shard(sealed.clone(), files.map(), shard)?;
                if let Some((hash, entity)) = after {
                    cursor.seek(hash, entity)?;
                    cursor.take(entity)?;
                }
                cursors.push(cursor);
            }
        }
    }
    let erased = files.erased(shard, ReadMode::Blocking).map_err(ReadMiss::into_error)?;
    let mut entities = Vec::new();
    while entities.len() < max {
        let unsealed = fresh.first().map(|(hash, entity)| (*hash, entity));
        let next = unsealed.into_iter().chain(cursors.iter().filter_map(Cursor::front)).min();
        let Some(next) = next.map(|(hash, entity)| (hash, entity.clone())) else { break };
        let is_fresh = fresh.remove(&next);
        let mut newest = Newest::default();
        for cursor in &mut cursors {
            if let Some(index) = cursor.take(&next.1)? {
                newest.note(Source::Sealed(cursor.sealed().clone()), &index);
            }
        }
        // The entity exists even if only a deletion was found: the deletion took effect, so it had
        // events.
        if erased.entry(&next.1).is_none() {
            let is_wanted = Some(next.1.kind()) == kind;
            if is_wanted && is_fresh {
                newest.note_segments(files.of(shard), &next.1);
            }
            let name = if is_wanted { newest.name(&next.1)? } else { None };
            entities.push((next.1, name));
        }
    }
    Ok(entities)
}

/// The search for the run that ends with an entity's newest event.
#[derive(Default)]
struct Newest {
    last_seq: Seq,
    run: Option<(Source, Run)>,
}

impl Newest {
    fn note(&mut self, source: Source, index: &EntityIndex) {
        if index.last_seq > self.last_seq {
            let run = index.runs.last().filter(|run| run.last_seq == index.last_seq.0);
            (self.last_seq, self.run) = (index.last_seq, run.map(|run| (source, *run)));
        }
    }

    fn note_segments(&mut self, sources: &[Source], entity: &EntityId) {
        for source in sources {
            if let Source::Live(live) = source
                && let Some((_, head)) = live.head(entity)
            {
                let runs = live.runs(entity, head.last_seq, 1);
                self.note(source.clone(), &EntityIndex { runs, ..head });
            }
        }
    }

    fn name(self, entity: &EntityId) -> Result<Option<Arc<str>>, JournalError> {
        let Some((source, run)) = self.run else { return Ok(None) };
        let mut last = None;
        let read = read_frames(&source, &[run.into()], ReadMode::Blocking, |header, frame| {
            if header.kind == Kind::Batch {
                last = Some((*header, frame.clone()));
            }
            Some(())
        });
        match read.map_err(ReadMiss::into_error) {
            // One damaged entity must not prevent the listing of the others.
            Err(JournalError::Corrupt(_)) => return Ok(None),
            read => read?,
        }
        Ok(last.and_then(|(header, frame)| {
            let mut decoder = Decoder::new(Some(entity.clone()));
            let mut records = Vec::new();
            decoder.batch(&header, &frame, |seq| seq == self.last_seq, &mut records)?;
            Some(records.pop()?.event.name)
        }))
    }
}
