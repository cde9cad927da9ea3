//! Estimation of how many events in a sealed file are deleted.
//!
//! New deletions are counted as they happen, in memory only. This module finds those from before
//! the log was opened or while the file was being built.

use std::{
    collections::HashMap,
    sync::{Arc, atomic::Ordering},
};

use super::{file_set::FileSet, index::EntityIndex, seal::current_entities, sealed::Sealed};
use crate::{
    error::JournalError,
    id::{EntityId, Seq},
};

/// Approximate number of entities to sample. Hashes are uniformly distributed, so the sample is
/// representative. Checking every entity would read most of the log on every open.
const SAMPLE_SIZE: u64 = 256;
/// Minimum size of a representative sample.
const MIN_SAMPLE_SIZE: u64 = 64;

/// Estimates how many events of a file are deleted by newer files, counting only deletions covered
/// by a durable marker. The file's own deletions were already applied, as far as possible, when it
/// was built.
pub(crate) fn estimate_dead(
    set: &FileSet,
    sealed: &Arc<Sealed>,
    marked: &[Option<u64>],
) -> Result<u64, JournalError> {
    let last = sealed.header.last;
    if !set.has_deletions_after(last) {
        return Ok(0);
    }
    let every = (sealed.trailer.entities / SAMPLE_SIZE).max(1);
    estimate(set, sealed, every, |entity, _| set.deleted_after(entity, last, marked))
}

/// Estimates and records the deleted events of all files, for as long as `should_continue` returns
/// `true`.
///
/// Looking up each file's entities in all newer files would take quadratic time. Instead, this
/// samples the same entities in every file, from newest to oldest, so the deletions in newer files
/// are already known.
///
/// Files that cannot be read, or that have too few entities relative to the others to yield a large
/// enough sample, are not counted.
pub(crate) fn estimate_all(
    set: &FileSet,
    marked: &[Option<u64>],
    mut should_continue: impl FnMut() -> bool,
) {
    let entities: u64 = set.sealed.iter().map(|sealed| sealed.trailer.entities).sum();
    let every = (entities / SAMPLE_SIZE / (set.sealed.len() as u64).max(1)).max(1);
    // Keyed by entity hash. This takes at most about 9 KB per file.
    let mut deleted: HashMap<u64, Seq> = HashMap::new();
    for sealed in set.sealed.iter().rev().take_while(|_| should_continue()) {
        if sealed.trailer.deletions == 0 && !set.has_deletions_after(sealed.header.last) {
            continue;
        }
        let dead = estimate(set, sealed, every, |entity, index| {
            let hash = entity.hash64();
            let newer = deleted.get(&hash).copied();
            if let Some(to) = index.deleted_to {
                // Each deletion extends further than all earlier ones.
                deleted.entry(hash).or_insert(to);
            }
            Ok(newer.max(set.deleted_in_segments(entity, marked)))
        });
        if let Ok(dead) = dead
            && (every == 1 || sealed.trailer.entities >= MIN_SAMPLE_SIZE * every)
        {
            sealed.dead.fetch_max(dead, Ordering::Relaxed);
            sealed.counted.store(true, Ordering::Relaxed);
        }
    }
}

/// Samples one in `every` entities of a file. `newer` returns how far newer files delete an
/// entity's events.
fn estimate(
    set: &FileSet,
    sealed: &Arc<Sealed>,
    every: u64,
    mut newer: impl FnMut(&EntityId, &EntityIndex) -> Result<Option<Seq>, JournalError>,
) -> Result<u64, JournalError> {
    // The whole hash determines the shard, so sample by its upper half, which is independent of the
    // shard.
    let mut cursor = current_entities(set, sealed, move |hash| (hash >> 32) % every == 0)?;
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
    use super::*;
    use crate::{
        id::ShardId,
        log::{
            format::frame::HEADER_BYTES,
            segment::file_set::Files,
            tests::sealed_file::{build, empty_batch, entities},
        },
    };

    /// Builds a file with event `seq` of each entity, which also deletes the earlier events of
    /// every third entity.
    fn file(entities: &[EntityId], seq: u64) -> Arc<Sealed> {
        Arc::new(build(seq, |builder| {
            for (n, entity) in (1..).zip(entities) {
                let header = empty_batch(ShardId(0), seq * 10_000 + n);
                builder.batch(header, &[0; HEADER_BYTES], (seq, seq)).expect("written");
                let deleted_to = (seq > 1 && n % 3 == 0).then_some(Seq(seq - 1));
                builder.entity(entity, Seq(seq), deleted_to).expect("written");
            }
        }))
    }

    #[test]
    fn sample_estimates_deleted_events() {
        let entities = entities(0..3000);
        let all = [file(&entities[..20], 1), file(&entities, 2), file(&entities, 3)];
        let files = Files::new(1);
        files.change(|set| set.sealed = all.to_vec());
        estimate_all(&files.now(), &[None], || true);
        let counted = all.each_ref().map(|file| file.counted.load(Ordering::Relaxed));
        assert_eq!(counted, [false, true, true], "the oldest file has too few entities");
        let dead = all.each_ref().map(|file| file.dead.load(Ordering::Relaxed));
        assert!((600..1400).contains(&dead[1]), "{dead:?}, expected about a third of 3000");
        assert_eq!(dead[2], 0, "no file is newer");
    }
}
