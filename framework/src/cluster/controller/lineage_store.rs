//! Reading and appending the record of the lineage without the entity runtime.

use duractor_journal::{
    AppendBatch, EntityId, Journal, JournalError, NewEvent, ReplayRange, Term, Timestamp,
};
use futures_util::TryStreamExt;

use crate::{
    cluster::model::lineage::{LINEAGE_KIND, LineageEvent, LineageState, lineage_entity},
    codec::event::Event,
};

/// Reads the lineage from this node's replica.
pub(crate) async fn read(journal: &dyn Journal) -> Result<LineageState, JournalError> {
    let mut state = LineageState::default();
    for record in journal.replay(&entity(journal)?, ReplayRange::ALL).try_concat().await? {
        let event = record.event;
        let events = LineageEvent::decode(&event.name, event.schema_version, &event.payload);
        events.map_err(unreadable)?.iter().for_each(|event| state.apply(event));
    }
    Ok(state)
}

/// Records the beginning of a lineage, under whichever writer epoch is current. This succeeds only
/// on the leader of shard 0.
pub(crate) async fn append(
    journal: &dyn Journal,
    event: &LineageEvent,
    timestamp: Timestamp,
) -> Result<(), JournalError> {
    let entity = entity(journal)?;
    let schema = event.schema();
    let events =
        vec![NewEvent::new(schema.name, schema.version, event.encode().map_err(unreadable)?)];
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
    let paused = read(journal).await?.paused;
    append(journal, &LineageEvent::Began { number, at, restore_point: None, paused }, at).await
}

fn entity(journal: &dyn Journal) -> Result<EntityId, JournalError> {
    lineage_entity(journal.shard_map().initial()).map_err(unreadable)
}

fn unreadable(error: impl ToString) -> JournalError {
    JournalError::Incompatible { path: LINEAGE_KIND.into(), reason: error.to_string() }
}
