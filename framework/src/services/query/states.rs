//! The states of durable-state entities that a reader would miss in the log.
//!
//! An entity normally keeps its newest state in the log. After an import or an earlier release, a
//! snapshot may be the only copy. Such *stored states* are read first, as records in log index 0,
//! which has no events. Their positions follow from the entities' hashes, so a reader can resume.

use std::collections::BTreeSet;

use bytes::Bytes;
use duractor_journal::{
    EntityId, EventRecord, Head, NewEvent, Position, ReplayRange, Seq, ShardId, Term,
    follow::{Filter, Page},
};
use duractor_snapshot::{Criteria, Snapshot};
use futures_util::TryStreamExt;

use super::wire::size;
use crate::{
    entity::{
        error::AskError,
        state_machine::image,
        system_state::{deletion::is_marker, is_reserved},
    },
    runtime::{mailbox::EntityRegistry, node_context::NodeContext},
    sharding::snapshot_replication::Fetched,
};

/// A page ends after about this many entities are checked, or at this size.
const PAGE_ENTITIES: usize = 2_048;
const PAGE_BYTES: usize = 1 << 20;
/// The most records that are checked for superseded predecessors.
const MAX_CHECKED_RECORDS: usize = 1_024;
/// The name of a record that stands for a state without a readable snapshot. No type decodes it.
const LOST: &str = "state (its snapshot is lost)";

/// Returns the position after all stored states.
pub(super) fn end() -> Position {
    Position::new(0, u16::MAX)
}

/// Projection cursors use the offsets 0 and 1.
fn position_of(entity: &EntityId) -> Position {
    Position::new(0, ((entity.hash64() >> 48) as u16).max(2))
}

/// Returns whether a filter names a kind that is a durable state, or that this node does not know.
pub(super) fn may_select(shared: &NodeContext, filter: &Filter) -> bool {
    let may_be_durable = |kind: &String| {
        !is_reserved(kind)
            && shared.registry(kind).is_none_or(|it| it.rules.entity.is_whole_state())
    };
    filter.kinds.iter().any(may_be_durable)
}

/// Returns the filter's durable-state kinds.
fn durable_kinds(shared: &NodeContext, filter: &Filter) -> Vec<String> {
    let is_durable = |kind: &&String| {
        !is_reserved(kind)
            && shared.registry(kind).is_some_and(|it| it.rules.entity.is_whole_state())
    };
    filter.kinds.iter().filter(is_durable).cloned().collect()
}

/// Reads the next page of stored states. This node's replica must be current.
pub(super) async fn page(
    shared: &NodeContext,
    shard: ShardId,
    mut filter: Filter,
    after: Position,
) -> Result<Page, AskError> {
    filter.kinds = durable_kinds(shared, &filter);
    let mut page = Page { records: Vec::new(), through: end() };
    if filter.kinds.is_empty() {
        return Ok(page);
    }
    let mut candidates = BTreeSet::new();
    let mut deletions = shared.journal.deletions(shard);
    while let Some(chunk) = deletions.try_next().await.map_err(AskError::journal)? {
        for (entity, _) in chunk.into_iter().filter(|it| filter.matches_entity(&it.0)) {
            let position = position_of(&entity);
            if position > after && position <= page.through {
                candidates.insert((position, entity.hash64(), entity));
            }
        }
        // The records of one position must be in one page.
        if let Some((last, ..)) = candidates.iter().nth(PAGE_ENTITIES) {
            page.through = *last;
            candidates.retain(|(position, ..)| *position <= page.through);
        }
    }
    let mut bytes = 0;
    for (position, _, entity) in candidates {
        if position > page.through {
            break;
        }
        let Some(kind) = shared.registry(entity.kind()) else { continue };
        if let Some(record) = stored_state(&kind, shard, entity).await?
            && filter.matches(&record)
        {
            bytes += size(&record);
            page.records.push(record);
            page.through = if bytes < PAGE_BYTES { page.through } else { position };
        }
    }
    Ok(page)
}

/// Returns the record for an entity's snapshot, unless the log has a state or a deletion.
async fn stored_state(
    kind: &EntityRegistry,
    shard: ShardId,
    entity: EntityId,
) -> Result<Option<EventRecord>, AskError> {
    let journal = &kind.shared.journal;
    let head = journal.head(&entity).await.map_err(AskError::journal)?;
    let mut chunks = journal.replay(&entity, ReplayRange::ALL);
    while let Some(records) = chunks.try_next().await.map_err(AskError::journal)? {
        if records.iter().any(|it| !is_reserved(&it.event.name) || is_marker(&it.event.name)) {
            return Ok(None);
        }
    }
    if head == Head::ERASED {
        return Ok(None);
    }
    let snapshot = snapshot(kind, shard, &entity, head).await?;
    let timestamp =
        snapshot.as_ref().map_or_else(|| kind.shared.env.clock.now(), |it| it.timestamp);
    let event = snapshot.and_then(|snapshot| state_event(kind, &snapshot));
    let event = event.unwrap_or_else(|| NewEvent::new(LOST, 1, Bytes::new()));
    let seq = head.deleted_to;
    let position = position_of(&entity);
    let epoch = Term(0);
    Ok(Some(EventRecord { entity, seq, position, epoch, timestamp, request: None, event }))
}

/// Loads a snapshot of the state that the entity had at `head`. Returns `None` if no node has one.
async fn snapshot(
    kind: &EntityRegistry,
    shard: ShardId,
    entity: &EntityId,
    head: Head,
) -> Result<Option<Snapshot>, AskError> {
    let shared = &kind.shared;
    let least = head.deleted_to;
    let retry =
        |cause: &str| AskError::unavailable(shard, format!("cannot read a stored state: {cause}"));
    let local = shared.snapshots.load(entity, Criteria::between(least, Seq::MAX)).await;
    let found = match (local.map_err(|error| retry(&error.to_string())), &shared.replicator) {
        (local @ Ok(Some(_)), _) | (local, None) => local?,
        (local, Some(replicator)) => {
            match replicator.fetch(shard, entity, least, kind.settings().keep_snapshots).await {
                Fetched::Found(found) => Some(found),
                Fetched::Nothing => local?,
                Fetched::Unknown => return Err(retry("some other nodes did not respond")),
            }
        }
    };
    match found {
        Some(newer) if newer.seq > head.last_seq => Err(retry("the entity has just changed")),
        found => Ok(found),
    }
}

/// Converts a snapshot into the event that wrote its state.
fn state_event(kind: &EntityRegistry, snapshot: &Snapshot) -> Option<NewEvent> {
    let entity = &kind.rules.entity;
    let version = snapshot.schema_version;
    let name = entity.event_schemas().first()?.name;
    let state = image::split(image::generation(&snapshot.state).1).ok()?.state;
    let decoded = entity.decode_event(name, version, state).unwrap_or_default();
    let tags = decoded.iter().flat_map(|event| entity.tags(event)).collect();
    Some(NewEvent { tags, ..NewEvent::new(name, version, Bytes::copy_from_slice(state)) })
}

/// Returns the shard's current end if a reader that stops at `end` may lack an entity, because all
/// its states up to there have been superseded and deleted.
pub(super) async fn superseded(
    shared: &NodeContext,
    shard: ShardId,
    mut filter: Filter,
    end: Position,
) -> Result<Option<Position>, AskError> {
    (filter.kinds, filter.tags, filter.always) = (durable_kinds(shared, &filter), vec![], vec![]);
    if filter.kinds.is_empty() {
        return Ok(None);
    }
    let journal = &shared.journal;
    let current = journal.end(shard).await.map_err(AskError::journal)?;
    let mut pages = journal.follow(shard, filter, end);
    let mut at = end;
    let mut seen = BTreeSet::new();
    let mut checked = 0;
    while at < current {
        let page = pages.try_next().await.map_err(AskError::journal)?;
        let page = page.ok_or(AskError::ShuttingDown)?;
        (at, checked) = (page.through, checked + page.records.len());
        if checked > MAX_CHECKED_RECORDS {
            return Ok(Some(current));
        }
        for record in page.records {
            if seen.insert(record.entity.clone()) && record.seq > Seq(1) {
                let head = journal.head(&record.entity).await.map_err(AskError::journal)?;
                if head.deleted_to.next() >= record.seq {
                    return Ok(Some(current.max(at)));
                }
            }
        }
    }
    Ok(None)
}
