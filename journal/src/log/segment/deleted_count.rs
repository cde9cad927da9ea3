//! How many events of a sealed file are deleted. Deletions are counted as they come, in memory alone;
//! those from before the log was opened, or while the file was made, are found here.

use std::{
    collections::HashMap,
    sync::{Arc, atomic::Ordering},
};

use super::{file_set::FileSet, index::EntityIndex, seal::counting, sealed::Sealed};
use crate::{
    error::JournalError,
    id::{EntityId, Seq},
};

/// The events of about so many entities are looked at. Their hashes are evenly spread, so they stand for
/// all: to look at each would mean to read most of the log whenever it is opened.
const SAMPLE: u64 = 256;
/// Fewer do not stand for all.
const FEWEST: u64 = 64;

/// Estimates how many events of a file are taken away by deletions in newer files, those that a mark on
/// disk tells of. What the file itself says is deleted has left it, as far as that is possible.
pub(crate) fn estimate_dead(
    set: &FileSet,
    sealed: &Arc<Sealed>,
    marked: &[Option<u64>],
) -> Result<u64, JournalError> {
    let last = sealed.header.last;
    if !set.has_deletions_after(last) {
        return Ok(0);
    }
    let every = (sealed.trailer.entities / SAMPLE).max(1);
    estimate(set, sealed, every, |entity, _| set.deleted_after(entity, last, marked))
}

/// Notes the same in all files, while it `goes_on`. To look for entities of each file in all newer ones takes
/// four times as long for twice as many files. So the same entities are looked at in all of them, from the
/// newest back: what newer files delete is known by then.
///
/// Not counted are files that cannot be read, and those with so few entities beside the others' that not
/// enough of them are looked at.
pub(crate) fn estimate_all(
    set: &FileSet,
    marked: &[Option<u64>],
    mut goes_on: impl FnMut() -> bool,
) {
    let entities: u64 = set.sealed.iter().map(|sealed| sealed.trailer.entities).sum();
    let every = (entities / SAMPLE / (set.sealed.len() as u64).max(1)).max(1);
    // By the entities' hashes: some 9 KB a file, at most.
    let mut deleted: HashMap<u64, Seq> = HashMap::new();
    for sealed in set.sealed.iter().rev().take_while(|_| goes_on()) {
        if sealed.trailer.deletions == 0 && !set.has_deletions_after(sealed.header.last) {
            continue;
        }
        let dead = estimate(set, sealed, every, |entity, index| {
            let hash = entity.hash64();
            let newer = deleted.get(&hash).copied();
            if let Some(to) = index.deleted_to {
                // Each deletion goes farther than those before it.
                deleted.entry(hash).or_insert(to);
            }
            Ok(newer.max(set.deleted_in_segments(entity, marked)))
        });
        if let Ok(dead) = dead
            && (every == 1 || sealed.trailer.entities >= FEWEST * every)
        {
            sealed.dead.fetch_max(dead, Ordering::Relaxed);
            sealed.counted.store(true, Ordering::Relaxed);
        }
    }
}

/// Looks at one of so many entities of a file: `newer` says up to where newer files delete its events.
fn estimate(
    set: &FileSet,
    sealed: &Arc<Sealed>,
    every: u64,
    mut newer: impl FnMut(&EntityId, &EntityIndex) -> Result<Option<Seq>, JournalError>,
) -> Result<u64, JournalError> {
    // The whole hash says of which shard an entity is: half of it says nothing of that.
    let mut cursor = counting(set, sealed, move |hash| (hash >> 32) % every == 0)?;
    let (mut dead, mut all) = (0, 0);
    while let Some(entity) = cursor.front().map(|(_, entity)| entity.clone()) {
        let Some(index) = cursor.take(&entity)? else { break };
        let to = newer(&entity, &index)?.unwrap_or_default();
        dead += index.events_between(index.deleted_to.unwrap_or_default(), to);
        all += index.events_between(Seq::ZERO, Seq(u64::MAX));
    }
    let counting = sealed.trailer.events.saturating_sub(set.replaced_events(sealed));
    Ok(counting * dead / all.max(1))
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, path::Path};

    use super::*;
    use crate::{
        disk::Disk,
        id::{Position, ShardId, Term},
        log::{
            format::{
                frame::{HEADER_BYTES, Header, Kind},
                layout::{FileHeader, FileKind},
            },
            segment::{build::Builder, file_set::Files},
            tests::disk::CrashDisk,
        },
    };

    /// A file with the event `seq` of each entity, which deletes those before it of every third.
    fn file(entities: &[EntityId], seq: u64) -> Arc<Sealed> {
        let path = Path::new("/log/file");
        let file = CrashDisk::default().create(path).expect("a file");
        let kind = FileKind::Sealed;
        let header = FileHeader { kind, first: seq, last: seq, generation: 1, salt: 5, log_id: 6 };
        let mut builder = Builder::new(file.clone(), header);
        for (n, entity) in (1..).zip(entities) {
            let (position, term) = (Position::new(seq * 10_000 + n, 0), Term(1));
            let kind = Kind::Batch;
            let header = Header { len: 0, flush: 0, kind, shard: ShardId(0), position, term };
            builder.batch(header, &[0; HEADER_BYTES], (seq, seq)).expect("written");
            let deleted_to = (seq > 1 && n % 3 == 0).then_some(Seq(seq - 1));
            builder.entity(entity, Seq(seq), deleted_to).expect("written");
        }
        builder.finish(&BTreeMap::new()).expect("written");
        Arc::new(Sealed::open(path.to_owned(), file).expect("a sealed file"))
    }

    #[test]
    fn some_entities_stand_for_all() {
        let entity = |n: u64| EntityId::new("order", &n.to_string()).expect("valid");
        let mut entities: Vec<_> = (0..3000).map(entity).collect();
        entities.sort_unstable_by_key(|entity| (entity.hash64(), entity.clone()));
        let all = [file(&entities[..20], 1), file(&entities, 2), file(&entities, 3)];
        let files = Files::new(1);
        files.change(|set| set.sealed = all.to_vec());
        estimate_all(&files.now(), &[None], || true);
        let counted = all.each_ref().map(|file| file.counted.load(Ordering::Relaxed));
        assert_eq!(counted, [false, true, true], "the oldest has too few");
        let dead = all.each_ref().map(|file| file.dead.load(Ordering::Relaxed));
        assert!((600..1400).contains(&dead[1]), "{dead:?}, and it is a third of 3000");
        assert_eq!(dead[2], 0, "nothing is newer");
    }
}
