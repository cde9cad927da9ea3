//! Event queries and earlier states as JSON.

use std::{future::poll_fn, time::Duration};

use duractor_journal::{EntityId, EventRecord, Timestamp, follow::Filter};
use duractor_snapshot::Snapshot;
use tokio::time::{Instant, timeout_at};

use super::{
    inspector::Inspector,
    model::{EventContents, EventInfo, StateInfo},
};
use crate::{
    entity::system_state::{
        deletion::{DELETED, is_deletion},
        is_reserved,
    },
    runtime::actor::past::AsOf,
    services::{
        query::{cursor::EventCursor, entity, error::QueryError, merge::Merge, source::Source},
        schemas::StoredSchemas,
    },
    support::task::deadline,
};

/// How long a shard may be unavailable.
const SHARD_TIMEOUT: Duration = Duration::from_secs(3);
/// The time after which a page ends, however few events it has.
const PAGE_TIMEOUT: Duration = Duration::from_secs(5);
/// The size of the payloads at which a page ends.
const PAGE_BYTES: usize = 1 << 20;

/// A request for one page of an event query. See [`Inspector::search`].
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Search {
    /// The conditions. Without kinds, all of the application's kinds match.
    pub filter: Filter,
    /// The entity has exactly this key within its tenant.
    pub key: Option<String>,
    /// Where the page starts.
    pub after: EventCursor,
    /// The maximum number of events.
    pub limit: usize,
    /// How long to wait for an event if there is none yet.
    pub wait: Duration,
    /// Whether to return payloads, metadata and tags.
    pub contents: bool,
}

/// One page of an event query.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SearchPage {
    /// The events, and the deletions of entities.
    pub events: Vec<FoundEvent>,
    /// Where the next page starts.
    pub cursor: EventCursor,
    /// Whether the next page may have events that are already committed.
    pub has_more: bool,
    /// Whether events after the search's cursor [may be deleted](crate::query::Events::has_gap).
    pub has_gap: bool,
}

/// An event that a [`Search`] found.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FoundEvent {
    /// The event's entity.
    pub entity: EntityId,
    /// The tags, if contents were requested.
    pub tags: Vec<String>,
    /// The event.
    pub event: EventInfo,
}

impl Search {
    fn selects(&self, record: &EventRecord) -> bool {
        let entity = &record.entity;
        !is_reserved(entity.kind())
            && (!is_reserved(&record.event.name) || is_deletion(record))
            && self.filter.matches_entity(entity)
            && self.filter.matches_time(record.timestamp)
            && self.key.as_ref().is_none_or(|key| key == entity.local_key())
            && (!is_deletion(record) || self.filter.tags.is_empty())
    }

    /// Returns the next selected record.
    async fn next(&self, merge: &mut Merge) -> Result<Option<EventRecord>, QueryError> {
        loop {
            match poll_fn(|cx| merge.poll_record(cx)).await.transpose()? {
                Some(record) if !self.selects(&record) => {}
                record => return Ok(record),
            }
        }
    }

    /// Reads a page that ends at the present. Also returns whether it ended earlier.
    async fn read(&self, merge: &mut Merge) -> Result<(Vec<EventRecord>, bool), QueryError> {
        let mut records = Vec::new();
        let mut bytes = 0;
        let until = deadline(PAGE_TIMEOUT);
        while let Ok(next) = timeout_at(until, self.next(merge)).await {
            let Some(record) = next? else { return Ok((records, false)) };
            // The cursor stays before a record that is not finished.
            if records.len() >= self.limit || bytes >= PAGE_BYTES {
                break;
            }
            merge.finish();
            bytes += record.event.payload.len();
            records.push(record);
        }
        Ok((records, true))
    }
}

/// Queries.
impl Inspector {
    /// Returns one page of the events of all entities that meet some conditions, like
    /// [`Node::events_of`](crate::Node::events_of). The kinds need not be registered.
    ///
    /// # Errors
    ///
    /// Fails if the cursor is not from this data, or a shard is unavailable for 3 seconds.
    pub async fn search(&self, search: &Search) -> Result<SearchPage, QueryError> {
        let until = deadline(search.wait);
        let mut filter = search.filter.clone();
        filter.key = search.key.clone().or(filter.key);
        let mut merge = Merge::new(Source::Node(self.shared.clone()), filter);
        merge.timeout = Some(SHARD_TIMEOUT);
        merge.seek(search.after.clone());
        let (mut records, mut has_more) = search.read(&mut merge).await?;
        if records.is_empty() && !has_more && Instant::now() < until {
            merge.is_live = true;
            merge.restart();
            if let Ok(first) = timeout_at(until, search.next(&mut merge)).await {
                first?;
                merge.is_live = false;
                merge.restart();
                (records, has_more) = search.read(&mut merge).await?;
            }
        }
        let cursor = merge.cursor();
        let has_gap = merge.has_gap;
        let contents = search.contents;
        drop(merge);
        let render = move |schemas: &StoredSchemas| {
            records.into_iter().map(|it| found(it, contents.then_some(schemas))).collect()
        };
        Ok(SearchPage { events: self.render(render).await?, cursor, has_more, has_gap })
    }

    /// Returns the state that an entity had at a sequence number or a time, like
    /// [`EntityRef::state_as_of`](crate::EntityRef::state_as_of).
    ///
    /// # Errors
    ///
    /// The same as for `state_as_of`.
    pub async fn state_as_of(&self, id: &EntityId, point: AsOf) -> Result<StateInfo, QueryError> {
        let source = Source::Node(self.shared.clone());
        let found = entity::state(&source, id, point, PAGE_TIMEOUT).await?;
        let entity = id.clone();
        let revision = found.revision;
        let timestamp = Timestamp(0);
        let (schema_version, state) = (found.version, found.image);
        let image = Snapshot { entity, seq: revision, timestamp, schema_version, state };
        let json = self.render(move |schemas| schemas.state_json(&image)).await?;
        let error = match &json {
            Err(error) => Some(error.to_string()),
            Ok(_) if found.is_deleted || revision.0 == 0 => {
                Some("the entity did not exist at that point; this is the default state".into())
            }
            Ok(_) => None,
        };
        Ok(StateInfo { revision, json: json.ok(), error })
    }
}

/// Describes a record, with its contents if there are `schemas`.
fn found(record: EventRecord, schemas: Option<&StoredSchemas>) -> FoundEvent {
    let EventRecord { entity, seq, timestamp, request, event, .. } = record;
    let schema = (&*event.name, event.schema_version);
    let json = schemas.map(|it| it.readable_event(entity.kind(), schema, &event.payload));
    let (metadata, payload) = (event.metadata, event.payload);
    let tags = if json.is_some() { event.tags } else { Vec::new() };
    let event = EventInfo {
        seq,
        timestamp,
        is_system: &*event.name == DELETED,
        name: event.name.to_string(),
        version: event.schema_version,
        request_id: request.map(|request| request.id),
        payload_bytes: payload.len() as u64,
        contents: json.map(|json| EventContents { metadata, payload, json }),
    };
    FoundEvent { entity, tags, event }
}
