//! Reading a range of a shard's log with its deletions.

use super::replay::{places_after, read_frames, take_chunk};
use crate::{
    changes::Changes,
    error::JournalError,
    id::{Position, ShardId},
    log::{
        format::codec::{Decoder, SKIPPED},
        segment::{
            file_set::{FileSet, Source},
            read_mode::{ReadMiss, ReadMode},
        },
    },
};

/// Implements [`Archive::changes`](crate::Archive::changes). `set` must have been taken after
/// `through` was applied. Call this on a thread that may block.
pub(crate) fn changes(
    set: &FileSet,
    shard: ShardId,
    (after, through): (Position, Position),
    max_bytes: usize,
) -> Result<Changes, JournalError> {
    let mut changes = Changes { through, ..Changes::default() };
    let mut at = after;
    let mut bytes = 0;
    let mut decoder = Decoder::new(None);
    'files: for source in set.of(shard) {
        loop {
            let mut places = places_after(set, source, shard, at)?;
            places.retain(|place| place.last() > at && place.position <= through);
            if places.is_empty() {
                break;
            }
            while !places.is_empty() {
                if bytes >= max_bytes.max(1) {
                    changes.through = at;
                    break 'files;
                }
                let extents = take_chunk(&mut places);
                read_frames(source, &extents, ReadMode::Blocking, |header, frame| {
                    decoder.batch(header, frame, |_| true, &mut changes.records)
                })
                .map_err(ReadMiss::into_error)?;
                bytes += extents.iter().map(|extent| extent.len as usize).sum::<usize>();
                let last = changes.records.last().map(|record| record.position);
                at = last.filter(|last| *last > at).ok_or_else(|| {
                    let what = "the commit order index does not match the events";
                    JournalError::corrupt(source.path(), extents[0].offset, what)
                })?;
            }
        }
    }
    for source in set.of(shard) {
        let Some(label) = set.label(shard, source) else { continue };
        match source {
            Source::Sealed(_) => changes.compacted |= label.last > after,
            Source::Live(live) => live.with(|index| {
                let all = index.shards.get(&label.shard).map_or(&[][..], |known| &known.deletions);
                let upto = |end: Position| all.partition_point(|(position, ..)| *position <= end);
                let within = all.get(upto(after)..upto(changes.through)).unwrap_or_default();
                changes.deleted.extend(within.iter().filter_map(|(_, at, to)| {
                    Some((index.entities.get_index(*at as usize)?.0.clone(), *to))
                }));
            }),
        }
    }
    // The events before a placeholder never were in this log.
    let count = changes.records.len();
    changes.records.retain(|record| &*record.event.name != SKIPPED);
    changes.compacted |= changes.records.len() < count;
    changes.records.retain(|record| record.position > after);
    let erased = set.erased(shard, ReadMode::Blocking).map_err(ReadMiss::into_error)?;
    let is_visible = |entity: &_| erased.entry(entity).is_none() && set.owns(shard, entity);
    changes.records.retain(|record| is_visible(&record.entity));
    changes.deleted.retain(|(entity, _)| is_visible(entity));
    Ok(changes)
}
