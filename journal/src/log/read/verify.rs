//! Verification: reads the data that the log relies on to find corruption before the data is
//! needed, and identifies the affected shards.

use std::collections::BTreeSet;

use super::replay::{Extent, read_frames};
use crate::{
    disk::DiskFile,
    error::JournalError,
    id::{Position, Seq, ShardId},
    log::{
        format::layout::{FILE_HEADER_BYTES, FileHeader},
        segment::{
            file_set::{FileSet, Source},
            footer::ShardRow,
            read_mode::{ReadMiss, ReadMode},
            scan::verify_frames,
            sealed::Sealed,
            tier::objects::{Objects, locate, shard_at},
        },
    },
};

/// Size of a step of [`verify_step`]. Its last frame usually ends within the 1 MiB that is read.
const STEP_BYTES: u64 = 960 << 10;

/// Verifies all frames that are still in use and returns their count.
pub(crate) fn verify(set: &FileSet) -> Result<u64, JournalError> {
    set.sources().iter().map(|source| verify_source(set, source)).sum()
}

/// Verifies the frames of one file that are still in use and returns their count.
pub(crate) fn verify_source(set: &FileSet, source: &Source) -> Result<u64, JournalError> {
    // Drops the blocks that a packed file has cached.
    durable(source).0.evict(0, 0);
    if let Source::Sealed(sealed) = source
        && has_replaced(set, source, sealed)
    {
        return verify_unreplaced(set, source, sealed);
    }
    let (file, salt, end) = durable(source);
    let (frames, mut at) = verify_frames(source.path(), file, salt, FILE_HEADER_BYTES..end)?;
    while let Some(next) = objects(source).map_or(Ok(None), |objects| objects.verify(at))? {
        at = next;
    }
    Ok(frames)
}

fn objects(source: &Source) -> Option<&Objects> {
    match source {
        Source::Live(_) => None,
        Source::Sealed(sealed) => sealed.objects.as_deref(),
    }
}

/// Returns whether a file may have events of a shard that a later file replaces.
fn has_replaced(set: &FileSet, source: &Source, sealed: &Sealed) -> bool {
    let is_replaced =
        |shard| sealed.shard(shard).is_none() && set.replaced_after(shard, sealed.header.last);
    set.replaced_events(sealed) > 0 || set.shards_in(source).any(is_replaced)
}

/// Returns a source's file, its salt and the end of its durable frames.
pub(crate) fn durable(source: &Source) -> (&dyn DiskFile, u64, u64) {
    match source {
        Source::Live(live) => (&*live.file, live.salt, live.end()),
        Source::Sealed(sealed) => (&*sealed.file, sealed.header.salt, sealed.len),
    }
}

/// Verifies the next part of a file, from the disk and not the page cache if possible. `from` is 0,
/// which includes the file's header, or the result of the previous step. Returns where to continue,
/// and whether that is the end of the file. A tiered file continues with its objects.
pub(crate) fn verify_step(source: &Source, from: u64) -> Result<(u64, bool), JournalError> {
    let (file, salt, end) = durable(source);
    if let Some(objects) = objects(source).filter(|_| from >= end) {
        return Ok(objects.verify(from)?.map_or((from, true), |next| (next, false)));
    }
    let end = match source {
        Source::Sealed(sealed) if planted!(SkipsIndex) => sealed.trailer.entities_end,
        _ => end,
    };
    let to = end.min(from.saturating_add(STEP_BYTES));
    // Only whole pages are evicted.
    let page = from / 4096 * 4096;
    file.evict(page, to.next_multiple_of(4096).saturating_sub(page));
    if from == 0 {
        FileHeader::read(source.path(), file)?;
    }
    let (_, next) = verify_frames(source.path(), file, salt, from.max(FILE_HEADER_BYTES)..to)?;
    Ok((next, next >= end && objects(source).is_none()))
}

/// Verifies a file in which some shards were replaced. Frames of the replaced shards are skipped:
/// they may be corrupted and are never read.
fn verify_unreplaced(set: &FileSet, source: &Source, sealed: &Sealed) -> Result<u64, JournalError> {
    let is_current = |shard| !set.replaced_after(shard, sealed.header.last);
    let mut frames = 0;
    for row in sealed.shards.iter().filter(|row| is_current(row.shard)) {
        frames += order(sealed, row)?;
    }
    for page in 0..if set.shards_in(source).any(is_current) { sealed.trailer.pages } else { 0 } {
        for (hash, offset) in sealed.page(page, ReadMode::Blocking).map_err(ReadMiss::into_error)? {
            if is_current(set.map().of_hash(hash)) {
                frames += entity(source, sealed, offset, true)?;
            }
        }
        frames += 1;
    }
    Ok(frames)
}

/// Returns the shards whose events or index in a file are unreadable, excluding replaced shards.
/// Reading all objects of a tiered file would take too long, so only the damage at `found` counts.
pub(crate) fn damaged_shards(set: &FileSet, source: &Source, found: u64) -> BTreeSet<ShardId> {
    let is_lost = |shard: &ShardId| set.label(*shard, source).map(|it| it.shard) == shard_at(found);
    let mut damaged: BTreeSet<_> = set.shards_in(source).filter(is_lost).collect();
    match source {
        Source::Live(live) => {
            let mut entities: Vec<_> = live.with(|index| index.entities.keys().cloned().collect());
            // Sort to keep the read order deterministic in simulations.
            entities.sort_unstable();
            let damage = entities.iter().filter(|entity| {
                let runs = live.runs(entity, Seq::ZERO, usize::MAX);
                let extents: Vec<_> = runs.into_iter().map(Extent::from).collect();
                read_frames(source, &extents, ReadMode::Blocking, |_, _| Some(())).is_err()
            });
            damaged.extend(damage.map(|entity| set.map().of(entity)));
        }
        Source::Sealed(sealed) => {
            for page in 0..sealed.trailer.pages {
                let Ok(rows) = sealed.page(page, ReadMode::Blocking) else {
                    damaged.extend(set.shards_in(source));
                    continue;
                };
                let damage =
                    rows.iter().filter(|row| entity(source, sealed, row.1, false).is_err());
                damaged.extend(damage.map(|(hash, _)| set.map().of_hash(*hash)));
            }
        }
    }
    damaged.retain(|shard| !set.replaced_after(*shard, source.last_segment()));
    damaged.into_iter().map(|shard| set.holder(shard)).collect()
}

fn order(sealed: &Sealed, row: &ShardRow) -> Result<u64, JournalError> {
    let mut after = Position::ZERO;
    let mut parts = 0;
    while let Some(last) = sealed.order(row.shard, after)?.last() {
        (after, parts) = (last.last(), parts + 1);
    }
    Ok(parts + u64::from(parts > 0))
}

fn entity(
    source: &Source,
    sealed: &Sealed,
    offset: u64,
    downloads: bool,
) -> Result<u64, JournalError> {
    let (_, index) = sealed.entity_at(offset, ReadMode::Blocking).map_err(ReadMiss::into_error)?;
    let runs = index.runs.into_iter().filter(|run| downloads || locate(run.offset).is_none());
    let extents: Vec<_> = runs.map(Extent::from).collect();
    let mut frames = 1;
    let read = read_frames(source, &extents, ReadMode::Blocking, |_, _| {
        frames += 1;
        Some(())
    });
    read.map(|()| frames).map_err(ReadMiss::into_error)
}
