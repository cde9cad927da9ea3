//! An entity's history: the events that made its state, as the journal has them.

use duractor_journal::{EntityId, EventRecord, Journal, ReplayRange, RequestId, Seq, Timestamp};
use futures_util::{StreamExt, TryStreamExt, stream::BoxStream};

use crate::{
    codec::event::Event,
    entity::{error::AskError, system_state::is_reserved},
};

/// An event as it was written: see [`EntityRef::history`](crate::EntityRef::history).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recorded<V> {
    /// Its sequence number. Where an upcaster makes several events of an old one, they share it.
    pub seq: Seq,
    /// When it happened, by the clock of the node that wrote it.
    pub timestamp: Timestamp,
    /// The request id of the command that wrote it: on the last event of that command.
    pub request_id: Option<RequestId>,
    /// The event, brought up to the newest version of its schema.
    pub event: V,
}

/// An entity's committed records, in pieces.
pub(crate) type Records = BoxStream<'static, Result<Vec<EventRecord>, AskError>>;

/// The records that this node has.
pub(crate) fn records(journal: &dyn Journal, entity: &EntityId, from: Seq) -> Records {
    // The journal would count the framework's events, too, of which there may be any number in a row.
    journal.replay(entity, ReplayRange::from(from)).map_err(AskError::Journal).boxed()
}

/// Reads events until there are `max`, or no more.
pub(crate) async fn read<V: Event>(
    mut chunks: Records,
    max: u64,
) -> Result<Vec<Recorded<V>>, AskError> {
    let mut events: Vec<Recorded<V>> = Vec::new();
    // The log entry that the last of them is from.
    let mut entry = None;
    while let Some(chunk) = chunks.next().await {
        for record in chunk? {
            let (at, is_kept) = (Some(record.position.index()), is_reserved(&record.event.name));
            if is_kept && at == entry {
                // What the framework keeps is its own. But it comes last, and the request is with the last.
                // Where the event has one, this is of a later command that is in the same entry.
                if let (Some(last), Some(request)) = (events.last_mut(), record.request) {
                    last.request_id.get_or_insert(request.id);
                }
            } else if events.len() as u64 >= max {
                return Ok(events);
            } else if !is_kept {
                let known = events.len();
                // All that an old event became: the next page begins after its number.
                events.extend(decode(record)?);
                entry = if events.len() > known { at } else { entry };
            }
        }
    }
    Ok(events)
}

fn decode<V: Event>(record: EventRecord) -> Result<impl Iterator<Item = Recorded<V>>, AskError> {
    let EventRecord { seq, timestamp, request, event, .. } = record;
    let events = V::decode(&event.name, event.schema_version, &event.payload);
    let events = events.map_err(AskError::Codec)?.into_iter();
    let request_id = request.map(|request| request.id);
    Ok(events.map(move |event| Recorded { seq, timestamp, request_id: request_id.clone(), event }))
}
