//! An entity's history: the events that produced its state, as stored in the journal.

use duractor_journal::{EntityId, EventRecord, Journal, ReplayRange, RequestId, Seq, Timestamp};
use duractor_snapshot::Criteria;
use futures_util::{StreamExt, TryStreamExt, stream::BoxStream};

use crate::{
    codec::event::Event,
    entity::{
        error::AskError,
        metadata::Metadata,
        state_machine::image,
        system_state::{SystemState, deletion::is_deletion, is_reserved},
    },
    runtime::node_context::NodeContext,
};

/// A stored event. Returned by [`EntityRef::history`](crate::EntityRef::history).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordedEvent<V> {
    /// The event's sequence number. Events that an upcaster produced from one stored event share
    /// it.
    pub seq: Seq,
    /// The time of the event, by the clock of the node that wrote it.
    pub timestamp: Timestamp,
    /// The request id of the command that wrote the event. Set only on that command's last event.
    pub request_id: Option<RequestId>,
    /// The event, upcast to the newest version of its schema.
    pub event: V,
}

/// A stream of an entity's committed records, in batches.
pub(crate) type Records = BoxStream<'static, Result<Vec<EventRecord>, AskError>>;

/// Streams the entity's records from this node's journal.
pub(crate) fn records(journal: &dyn Journal, entity: &EntityId, from: Seq) -> Records {
    // Pass no limit: the journal would also count the framework's events, and any number of those
    // can occur in a row.
    journal.replay(entity, ReplayRange::from(from)).map_err(AskError::Journal).boxed()
}

/// Returns the sequence number of the entity's latest deletion in this node's replica, or `from` if
/// that is later.
///
/// The events before a deletion are those of an earlier entity with the same key. They may still be
/// stored, for example for projections, but a reader of one entity treats them as deleted.
pub(crate) async fn skip_earlier_lives(
    shared: &NodeContext,
    entity: &EntityId,
    from: Seq,
) -> Result<Seq, AskError> {
    // The newest snapshot knows the deletions that it covers. Without one, the scan is only longer.
    let snapshot = shared.snapshots.load(entity, Criteria::ALL).await.ok().flatten();
    let known = snapshot.and_then(|snapshot| {
        let parts = image::split(image::generation(&snapshot.state).1).ok()?;
        Some((snapshot.seq, SystemState::unpack(parts.system).ok()?.last_deletion()))
    });
    let (covered, deletion) = known.unwrap_or_default();
    let mut start = deletion.map_or(from, |deletion| deletion.at.max(from));
    let mut chunks = records(&*shared.journal, entity, start.max(covered.next()));
    while let Some(chunk) = chunks.try_next().await? {
        start = chunk.iter().rfind(|it| is_deletion(it)).map_or(start, |deletion| deletion.seq);
    }
    Ok(start)
}

/// Reads events until it has `max` of them or the stream ends.
pub(crate) async fn read<V: Event>(
    chunks: Records,
    max: u64,
) -> Result<Vec<RecordedEvent<V>>, AskError> {
    Ok(read_with_metadata(chunks, max).await?.into_iter().map(|(event, _)| event).collect())
}

pub(crate) async fn read_with_metadata<V: Event>(
    mut chunks: Records,
    max: u64,
) -> Result<Vec<(RecordedEvent<V>, Metadata)>, AskError> {
    let mut events: Vec<(RecordedEvent<V>, Metadata)> = Vec::new();
    // The log entry of the last event read.
    let mut entry = None;
    while let Some(chunk) = chunks.next().await {
        for record in chunk? {
            let at = Some(record.position.index());
            let is_system = is_reserved(&record.event.name);
            if is_system && at == entry {
                // Framework events are hidden, but they come last in a batch, and the last event
                // carries the request id. If the user event already has one, this record belongs to
                // a later command in the same entry.
                if let (Some((last, _)), Some(request)) = (events.last_mut(), record.request) {
                    last.request_id.get_or_insert(request.id);
                }
            } else if events.len() as u64 >= max {
                return Ok(events);
            } else if !is_system {
                let known = events.len();
                // Include every event that the record upcasts to, because the next page starts
                // after its sequence number.
                events.extend(decode(record)?);
                entry = if events.len() > known { at } else { entry };
            }
        }
    }
    Ok(events)
}

fn decode<V: Event>(
    record: EventRecord,
) -> Result<impl Iterator<Item = (RecordedEvent<V>, Metadata)>, AskError> {
    let EventRecord { seq, timestamp, request, event, .. } = record;
    let events = V::decode(&event.name, event.schema_version, &event.payload);
    let events = events.map_err(AskError::Codec)?.into_iter();
    let request_id = request.map(|request| request.id);
    let metadata = Metadata::stored(event.metadata);
    Ok(events.map(move |event| {
        (RecordedEvent { seq, timestamp, request_id: request_id.clone(), event }, metadata.clone())
    }))
}
