//! Writing a plan's objects to the stores of a new directory.

use std::collections::BTreeMap;

use duractor::{erasure::Erasure, restore::RestoreTarget};
use duractor_journal::{EntityId, EventRecord, ShardId};
use duractor_snapshot::{Criteria, Retention};
use futures_util::{
    StreamExt, TryStreamExt,
    future::try_join_all,
    stream::{self, BoxStream},
};

use super::plan::{CONCURRENCY, Part, Plan};
use crate::{
    error::Result,
    format::data::{Data, Deletion},
    location::Location,
};

/// The stored size and the number of events that are read and written at a time. They bound the
/// memory of a restore, unless one object is larger.
const BATCH_BYTES: u64 = 2 << 20;
const BATCH_ITEMS: u64 = 16_384;
/// The number of entities whose deletions are applied concurrently, so that they share fsyncs.
const DELETIONS_AT_ONCE: usize = 1024;

/// The contents of consecutive objects, each with [`Part::compacted`].
pub(crate) struct Batch {
    pub(crate) bytes: u64,
    pub(crate) data: Vec<(Data, bool)>,
}

/// Divides parts into batches.
pub(crate) fn batches<'a>(parts: impl Iterator<Item = &'a Part>) -> Vec<Vec<Part>> {
    let mut batches = Vec::<Vec<Part>>::new();
    let mut bytes = BATCH_BYTES;
    let mut items = 0;
    for part in parts {
        if bytes >= BATCH_BYTES || items >= BATCH_ITEMS {
            batches.push(Vec::new());
            (bytes, items) = (0, 0);
        }
        bytes += part.object.bytes;
        items += part.object.events + part.object.deletions;
        if let Some(batch) = batches.last_mut() {
            batch.push(part.clone());
        }
    }
    batches
}

impl Plan {
    /// Returns whether an entity belongs in the restored data.
    fn keeps(&self, entity: &EntityId) -> bool {
        let erased = &self.erasures.erased;
        RestoreTarget::keeps(entity)
            && (erased.is_empty() || !erased.contains(&Erasure::of(entity, self.map.initial())))
    }

    /// Reads a batch, without the entities and events that do not belong to the restore point.
    pub(crate) async fn read(&self, location: &Location, parts: &[Part]) -> Result<Batch> {
        let read = |n: usize| location.read_data(&parts[n].object, self.erasures.clone());
        let objects = stream::iter(0..parts.len()).map(read).buffered(CONCURRENCY);
        let mut objects: Vec<Data> = objects.try_collect().await?;
        for data in &mut objects {
            data.deletions.retain(|deletion| self.keeps(&deletion.entity));
            data.events.retain(|record| {
                let shard = usize::from(self.map.of(&record.entity).0);
                record.position <= self.point.positions[shard] && self.keeps(&record.entity)
            });
        }
        let data = objects.into_iter().zip(parts.iter().map(|part| part.compacted)).collect();
        Ok(Batch { bytes: parts.iter().map(|part| part.object.bytes).sum(), data })
    }
}

pub(crate) async fn write_events(target: &RestoreTarget, batch: Batch) -> Result<()> {
    let journal = target.journal();
    let mut shards: BTreeMap<ShardId, Vec<EventRecord>> = BTreeMap::new();
    for record in batch.data.into_iter().flat_map(|(data, _)| data.events) {
        shards.entry(journal.shard_map().of(&record.entity)).or_default().push(record);
    }
    let imports =
        stream::iter(shards).map(|(shard, records)| journal.import(records, target.epoch(shard)));
    // Each import queues a few megabytes, and the journal's queue is bounded.
    let imports: BoxStream<'_, _> = imports.buffer_unordered(8).boxed();
    Ok(imports.map_ok(drop).try_collect().await?)
}

/// Applies deletions and saves their snapshots. All events must have been written before.
pub(crate) async fn write_deletions(target: &RestoreTarget, batch: Batch) -> Result<()> {
    let mut entities: BTreeMap<EntityId, Vec<(Deletion, bool)>> = BTreeMap::new();
    for (data, compacted) in batch.data {
        for deletion in data.deletions {
            entities.entry(deletion.entity.clone()).or_default().push((deletion, compacted));
        }
    }
    let mut entities = entities.into_iter().peekable();
    while entities.peek().is_some() {
        let some = entities.by_ref().take(DELETIONS_AT_ONCE);
        let deleting: Vec<_> = some.map(|(entity, all)| delete(target, entity, all)).collect();
        try_join_all(deleting).await?;
    }
    Ok(())
}

/// Applies the last of an entity's deletions that fits the restore point.
async fn delete(
    target: &RestoreTarget,
    entity: EntityId,
    deletions: Vec<(Deletion, bool)>,
) -> Result<()> {
    let journal = target.journal();
    let epoch = target.epoch(journal.shard_map().of(&entity));
    let head = journal.head(&entity).await?;
    // The deletions in compacted objects precede the point, and so do their snapshots. Any other
    // may be too new, and can be ignored because the backup has the events that it deletes.
    let fits = |(deletion, compacted): &(Deletion, bool)| {
        *compacted || deletion.snapshot.as_ref().is_some_and(|it| it.seq <= head.last_seq)
    };
    let last =
        deletions.into_iter().filter(fits).max_by_key(|(it, _)| (it.to, it.snapshot.is_some()));
    let Some((Deletion { to, snapshot, .. }, _)) = last else { return Ok(()) };
    match snapshot {
        Some(snapshot) => {
            drop(target.snapshots().save(vec![snapshot], Retention::newest(1)).await?)
        }
        // The source had lost the snapshot. Its events are all that is left.
        None if to <= head.last_seq => return Ok(()),
        None => {}
    }
    match to {
        to if to > head.last_seq => journal.skip_to(&entity, to, epoch).await?,
        to if to > head.deleted_to => journal.delete_to(&entity, to, epoch).await?,
        _ => {}
    }
    Ok(())
}

/// Returns the entities whose deleted events no snapshot covers.
pub(crate) async fn uncovered(target: &RestoreTarget) -> Result<Vec<EntityId>> {
    let journal = target.journal();
    let snapshots = target.snapshots();
    let mut found = Vec::new();
    for shard in (0..journal.shards()).map(ShardId) {
        let mut deletions = journal.deletions(shard);
        while let Some(chunk) = deletions.try_next().await? {
            for (entity, to) in chunk {
                let last = journal.head(&entity).await?.last_seq;
                if snapshots.load(&entity, Criteria::between(to, last)).await?.is_none() {
                    found.push(entity);
                }
            }
        }
    }
    Ok(found)
}
