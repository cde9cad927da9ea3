//! Reads everything from a log and checks it against the model.

use duractor_journal::follow::Filter;

use super::model::{Model, Seen};
use crate::scenarios::prelude::*;

/// Reads an entity's head and events consistently, retrying until no write intervenes. Nothing
/// yields after the last read of the head, so the result is also current.
pub(super) async fn entity(
    journal: &dyn Journal,
    id: &EntityId,
    range: ReplayRange,
) -> Result<Seen, JournalError> {
    tokio::task::unconstrained(async {
        loop {
            let head = journal.head(id).await?;
            let records = journal.replay(id, range).try_concat().await?;
            if journal.head(id).await? == head {
                return Ok(Seen { head, records });
            }
        }
    })
    .await
}

/// Returns a shard's existing records. The timeout fires only once the stream is idle, because
/// virtual time advances only when all tasks are waiting.
pub(super) async fn tail(mut stream: RecordChunks) -> Result<Vec<EventRecord>, JournalError> {
    let mut records = Vec::new();
    let wait = Duration::from_millis(1);
    while let Ok(Some(piece)) = timeout(wait, stream.next()).await {
        records.extend(piece?);
    }
    Ok(records)
}

/// Reads a shard by tag and by time through the event index, and returns whether that agrees with
/// its tail, which is `all`.
pub(super) async fn follow_agrees(
    journal: &dyn Journal,
    shard: ShardId,
    all: &[EventRecord],
) -> Result<bool, JournalError> {
    let Some(middle) = all.get(all.len() / 2) else { return Ok(true) };
    let (mut by_tag, mut by_time) = (Filter::default(), Filter::default());
    by_tag.tags.push("tag 0".into());
    (by_time.since, by_time.until) =
        (Some(Timestamp(middle.timestamp.0 / 2)), Some(middle.timestamp));
    for filter in [by_tag, by_time] {
        let pages = journal.follow(shard, filter.clone(), Position::ZERO);
        let found = tail(pages.map_ok(|page| page.records).boxed()).await?;
        if !found.iter().eq(all.iter().filter(|record| filter.matches(record))) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Which failures are allowed while reading.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reads {
    /// All reads must succeed.
    Work,
    /// Individual disk reads may fail.
    MayFail,
}

impl Reads {
    /// Checks that a read error is allowed. A failed read gives no information about the contents.
    pub(super) fn failed(self, error: &JournalError) -> Checked {
        match error {
            JournalError::Read { .. } | JournalError::Io { .. } if self == Reads::MayFail => Ok(()),
            _ => violated(format!("a read failed: {error}")),
        }
    }
}

/// Reads every entity and shard, and marks missing batches with an unknown outcome as permanently
/// absent. Returns the entities that were read.
pub(super) async fn everything(
    journal: &dyn Journal,
    model: &mut Model,
    reads: Reads,
) -> Checked<Vec<usize>> {
    let mut read = Vec::new();
    for shard in (0..journal.shards()).map(ShardId) {
        let mut seen = Vec::new();
        let members = (0..model.entities.len()).filter(|i| model.entities[*i].shard == shard);
        let members: Vec<usize> = members.collect();
        for index in &members {
            match entity(journal, &model.entities[*index].id, ReplayRange::ALL).await {
                Ok(found) => {
                    model.entity(*index, &found, true)?;
                    seen.push((*index, found));
                }
                Err(error) => reads.failed(&error)?,
            }
        }
        let complete = seen.len() == members.len();
        match tail(journal.tail(shard, Position::ZERO)).await {
            Ok(records) if complete => {
                model.order(shard, &records, &seen)?;
                let kept = |record: &EventRecord| {
                    let entity = model.entities.iter().find(|entity| entity.id == record.entity);
                    entity.is_some_and(|entity| record.seq > entity.deleted_to)
                };
                suffix(journal, shard, &records, kept, reads).await?;
                match follow_agrees(journal, shard, &records).await {
                    Ok(true) => {}
                    Ok(false) => return violated(format!("{shard}: a filtered read differs")),
                    Err(error) => reads.failed(&error)?,
                }
            }
            Ok(_) => {}
            Err(error) => reads.failed(&error)?,
        }
        read.extend(seen.into_iter().map(|(index, _)| index));
    }
    Ok(read)
}

/// Checks that a tail started from the middle returns the remaining records. Deleted events are
/// ignored, because they may be removed at any time.
async fn suffix(
    journal: &dyn Journal,
    shard: ShardId,
    all: &[EventRecord],
    kept: impl Fn(&EventRecord) -> bool,
    reads: Reads,
) -> Checked {
    let Some(middle) = all.get(all.len() / 2) else { return Ok(()) };
    let wanted = all[all.len() / 2 + 1..].iter().filter(|record| kept(record));
    match tail(journal.tail(shard, middle.position)).await {
        Ok(rest) if rest.iter().filter(|record| kept(record)).eq(wanted) => Ok(()),
        Ok(_) => violated(format!("{shard}: the tail from {} differs", middle.position)),
        Err(error) => reads.failed(&error),
    }
}
