//! Reading and appending the record of the lineage without the entity runtime.

use duractor_journal::{
    AppendBatch, EntityId, EventRecord, Journal, JournalError, NewEvent, Position, ReplayRange,
    Term, Timestamp,
};
use futures_util::TryStreamExt;

use super::mirror::SystemStreams;
use crate::{
    cluster::model::{
        event::in_shard_0,
        lineage::{LINEAGE_KIND, Lineage, LineageEvent, LineageState, lineage_entity, next_number},
        site::{ROLE_PREFIX, SITE_KIND, SiteRecord},
    },
    codec::event::Event,
};

/// Reads the lineage from this node's replica or mirror.
pub(crate) async fn read(streams: SystemStreams<'_>) -> Result<LineageState, JournalError> {
    let mut state = LineageState::default();
    for record in streams.replay(&entity(streams.journal)?, ReplayRange::ALL).try_concat().await? {
        let event = record.event;
        let events = LineageEvent::decode(&event.name, event.schema_version, &event.payload);
        events.map_err(unreadable)?.iter().for_each(|event| state.apply(event));
    }
    Ok(state)
}

/// Returns the lineage that a change of the primary site has laid over the recorded one, if any. It
/// can be hours ahead of the clock, and the next recorded lineage must exceed it.
pub(crate) async fn of_site(journal: &dyn Journal) -> Result<Option<Lineage>, JournalError> {
    let role =
        in_shard_0(SITE_KIND, ROLE_PREFIX, journal.shard_map().initial()).map_err(unreadable)?;
    let Some(last) = journal.replay(&role, ReplayRange::ALL).try_concat().await?.pop() else {
        return Ok(None);
    };
    let record: SiteRecord = serde_json::from_slice(&last.event.payload).map_err(unreadable)?;
    let base = read(SystemStreams::of_replica(journal)).await?.lineage;
    Ok(record.lineage.map(|own| own.over(base).0))
}

/// Records the beginning of a lineage, under whichever writer epoch is current. This succeeds only
/// on the leader of shard 0.
pub(crate) async fn append(
    journal: &dyn Journal,
    event: &LineageEvent,
    timestamp: Timestamp,
) -> Result<(), JournalError> {
    let entity = entity(journal)?;
    let events = vec![encode(event)?];
    let expected_seq = journal.head(&entity).await?.last_seq;
    let mut batch =
        AppendBatch { entity, epoch: Term(0), expected_seq, timestamp, request: None, events };
    match journal.append(batch.clone()).await {
        Err(JournalError::StaleEpoch { current, .. }) => {
            batch.epoch = current;
            journal.append(batch).await.map(drop)
        }
        appended => appended.map(drop),
    }
}

/// Records the lineage of a forced cluster. Its number is the term in which this node leads shard 0.
pub(crate) async fn record_forced(
    journal: &dyn Journal,
    Term(number): Term,
    at: Timestamp,
) -> Result<(), JournalError> {
    let paused = read(SystemStreams::of_replica(journal)).await?.paused;
    append(journal, &LineageEvent::Began { number, at, restore_point: None, paused }, at).await
}

/// Returns the event with which a backend begins a lineage in its restored storage, while no node
/// runs. The event's epoch is the lineage's number, and exceeds `highest`. The backend must raise
/// the terms of all shards to that epoch, and their positions to that of the event.
///
/// # Errors
///
/// Fails if the journal cannot be read, or if `now` is decades in the future.
pub async fn first_event_of_lineage(
    journal: &dyn Journal,
    highest: Term,
    now: Timestamp,
) -> Result<EventRecord, JournalError> {
    let entity = entity(journal)?;
    let LineageState { lineage, paused } = read(SystemStreams::of_replica(journal)).await?;
    let of_site = of_site(journal).await?.map_or(0, |it| it.reached(now));
    let number = next_number(now, highest.0.max(lineage.number()).max(of_site), now);
    let number = number.ok_or_else(|| unreadable("the clock is decades ahead; correct it"))?;
    Ok(EventRecord {
        seq: journal.head(&entity).await?.last_seq.next(),
        entity,
        position: Position::new(number << 16, 0),
        epoch: Term(number),
        timestamp: now,
        request: None,
        // Without a restore point, the positions of the older events remain valid.
        event: encode(&LineageEvent::Began { number, at: now, restore_point: None, paused })?,
    })
}

fn encode(event: &LineageEvent) -> Result<NewEvent, JournalError> {
    let schema = event.schema();
    Ok(NewEvent::new(schema.name, schema.version, event.encode().map_err(unreadable)?))
}

fn entity(journal: &dyn Journal) -> Result<EntityId, JournalError> {
    lineage_entity(journal.shard_map().initial()).map_err(unreadable)
}

fn unreadable(error: impl ToString) -> JournalError {
    JournalError::Incompatible { path: LINEAGE_KIND.into(), reason: error.to_string() }
}

#[cfg(test)]
mod tests {
    use duractor_journal::{Limits, MemoryJournal, Seq, ShardId};
    use serde_json::json;

    use super::*;

    /// Consecutive restores get distinct lineages and fencing tokens, even if the site's lineage is
    /// far ahead of the clock.
    #[tokio::test]
    async fn each_restore_of_a_promoted_site_raises_its_lineage() {
        let (journal, now) =
            (MemoryJournal::new(1, Limits::default()), Timestamp(1_800_000_000_000));
        let number = next_number(now, 0, now).unwrap() + 20_000;
        let lineage = json!({ "number": number, "at": now, "base": 0, "offset": number });
        let record = json!({ "name": "b", "id": 1, "role": "primary", "source": "", "history": [], "lineage": lineage });
        let events = vec![NewEvent::new("role", 1, serde_json::to_vec(&record).unwrap())];
        let entity = in_shard_0(SITE_KIND, ROLE_PREFIX, 1).unwrap();
        let batch = AppendBatch {
            entity,
            epoch: Term(1),
            expected_seq: Seq::ZERO,
            timestamp: now,
            request: None,
            events,
        };
        let epoch = journal.claim(ShardId(0)).await.unwrap();
        journal.append(AppendBatch { epoch, ..batch }).await.unwrap();
        let mut last = number;
        for at in [10_000, 20_000].map(|ms| Timestamp(now.0 + ms)) {
            let event = first_event_of_lineage(&*journal, epoch, at).await.unwrap();
            record_forced(&*journal, event.epoch, at).await.unwrap();
            let next = of_site(&*journal).await.unwrap().unwrap().number();
            assert!(std::mem::replace(&mut last, next) < next);
        }
    }
}
