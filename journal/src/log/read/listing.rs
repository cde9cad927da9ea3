//! Listing of a shard's entities from the file indexes.

use std::sync::Arc;

use super::replay::read_frames;
use crate::{
    error::JournalError,
    id::{EntityId, Seq, ShardId},
    journal::ListedEntity,
    log::format::{codec::Decoder, frame::Kind},
    log::segment::{
        file_set::{FileSet, Source},
        index::{EntityIndex, Run},
        merged::Merged,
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
    let part = |it: &Source| Some((it.clone(), files.label(shard, it)?, it.clone()));
    let mut merged = Merged::new(files.of(shard).iter().filter_map(part), files.map(), shard);
    let parked =
        after.filter(|it| files.map().of(it) == shard).and_then(|it| files.parked.take(it));
    merged.resume(after, parked.unwrap_or_default())?;
    after.map_or(Ok(()), |after| merged.take(after, |_, _| {}))?;
    let erased = files.erased(shard, ReadMode::Blocking).map_err(ReadMiss::into_error)?;
    let mut entities = Vec::new();
    while let Some(entity) = merged.front().filter(|_| entities.len() < max).cloned() {
        let is_wanted = Some(entity.kind()) == kind;
        let mut newest = Newest::default();
        merged.take(&entity, |source, stored| {
            if is_wanted && let Some(index) = stored.or_else(|| last_run(source, &entity)) {
                newest.note(source.clone(), &index);
            }
        })?;
        // The entity exists even if only a deletion was found: the deletion took effect, so it had
        // events.
        if erased.entry(&entity).is_none() {
            let name = newest.name(&entity)?;
            entities.push((entity, name));
        }
    }
    if let Some((last, _)) = entities.last().filter(|_| entities.len() == max) {
        files.parked.park(last.clone(), merged.into_cursors());
    }
    Ok(entities)
}

/// Returns an entity's index in a segment, with only its last run.
fn last_run(source: &Source, entity: &EntityId) -> Option<EntityIndex> {
    let Source::Live(live) = source else { return None };
    let (_, head) = live.head(entity)?;
    Some(EntityIndex { runs: live.runs(entity, head.last_seq, 1), ..head })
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
