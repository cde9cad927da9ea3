//! Batch validation, shared by all journal implementations.
//!
//! These checks consider only the batch. The journal then checks the epoch and the expected
//! sequence number against its own state.

use std::collections::BTreeSet;

use crate::{
    error::JournalError,
    id::{EntityId, Position},
    record::{AppendBatch, Limits, MAX_NAME_BYTES, MAX_TOGETHER, NewEvent, Request},
    shard_map::ShardMap,
};

/// Bytes that [`batch_bytes`] counts for a batch's numbers, lengths and flags.
const BATCH_OVERHEAD: usize = 96;
/// Bytes that [`batch_bytes`] counts for an event in addition to its strings and payload.
const EVENT_OVERHEAD: usize = 48;
/// Bytes that [`batch_bytes`] counts for the length prefix of a string or payload.
const LENGTH_OVERHEAD: usize = 5;

/// Validates a batch before any of it is written.
///
/// A batch must have 1 to [`Limits::max_batch_events`] events, and never more than
/// [`Position::MAX_RECORDS_PER_ENTRY`]. Event names must have 1 to [`MAX_NAME_BYTES`] bytes, and
/// the same maximum applies to tags, metadata keys and metadata values. Each payload and the whole
/// batch must be within the byte limits.
///
/// # Errors
///
/// - [`JournalError::InvalidBatch`] if the event count or a string is invalid.
/// - [`JournalError::TooLarge`] if a payload or the batch exceeds its byte limit.
pub fn check_batch(batch: &AppendBatch, limits: &Limits) -> Result<(), JournalError> {
    let max_events = limits.max_batch_events.min(Position::MAX_RECORDS_PER_ENTRY);
    let count = batch.events.len();
    if count == 0 {
        return Err(invalid(batch, "it has no events".into()));
    }
    if count > max_events {
        let reason = format!("it has {count} events, but the limit is {max_events}");
        return Err(invalid(batch, reason));
    }
    for event in &batch.events {
        check_strings(event).map_err(|reason| invalid(batch, reason))?;
        check_size(batch, "event payload", event.payload.len(), limits.max_payload_bytes)?;
    }
    check_size(batch, "batch", batch_bytes(batch), limits.max_batch_bytes)
}

/// Validates the batches of an atomic append before any of them is written.
///
/// Each batch must pass [`check_batch`]. There may be at most [`MAX_TOGETHER`] batches, all for
/// different entities in the same shard, out of `shards` shards. In total they may have at most
/// [`Limits::max_batch_bytes`] bytes and, if there are several, at most
/// [`Limits::max_batch_events`] events, counting one extra for the record that links them.
///
/// # Errors
///
/// The same as [`check_batch`]. The error names the first batch that violates a limit.
pub fn check_together(
    batches: &[AppendBatch],
    limits: &Limits,
    shards: u16,
) -> Result<(), JournalError> {
    check_together_in(batches, limits, &ShardMap::new(shards))
}

/// Like [`check_together`], for a journal that may have split its shards.
///
/// # Errors
///
/// The same as for [`check_together`].
pub fn check_together_in(
    batches: &[AppendBatch],
    limits: &Limits,
    map: &ShardMap,
) -> Result<(), JournalError> {
    let max_events = limits.max_batch_events.min(Position::MAX_RECORDS_PER_ENTRY);
    let mut events = 1;
    let mut bytes = 0;
    let mut entities = BTreeSet::new();
    for (n, batch) in batches.iter().enumerate() {
        check_batch(batch, limits)?;
        if n >= MAX_TOGETHER {
            let reason = format!("an atomic append is limited to {MAX_TOGETHER} batches");
            return Err(invalid(batch, reason));
        }
        if map.of(&batch.entity) != map.of(&batches[0].entity) {
            let reason = format!("it belongs to a different shard than {}", batches[0].entity);
            return Err(invalid(batch, reason));
        }
        if !entities.insert(&batch.entity) {
            return Err(invalid(batch, "the atomic append has two batches for this entity".into()));
        }
        events += batch.events.len();
        // A single batch keeps its usual event limit, bounded by the number of positions in an
        // entry.
        let max_events =
            if batches.len() > 1 { max_events } else { Position::MAX_RECORDS_PER_ENTRY };
        if events > max_events {
            let reason = format!("the atomic append has more than {max_events} events in total");
            return Err(invalid(batch, reason));
        }
        bytes += batch_bytes(batch);
        check_size(batch, "batches", bytes, limits.max_batch_bytes)?;
    }
    Ok(())
}

/// Returns an upper bound on the encoded size of a batch: its strings, its payloads, its request's
/// reply, and a fixed overhead for the batch, each event and each string.
///
/// An encoding may use fewer bytes but must never use more. Frame headers and padding are not
/// included.
#[must_use]
pub fn batch_bytes(batch: &AppendBatch) -> usize {
    bytes_of(&batch.entity, batch.request.as_ref(), &batch.events)
}

/// Computes [`batch_bytes`] from the parts of a batch that is not yet assembled.
#[must_use]
pub fn bytes_of<'a>(
    entity: &EntityId,
    request: Option<&Request>,
    events: impl IntoIterator<Item = &'a NewEvent>,
) -> usize {
    let request = request
        .map_or(0, |request| 2 * LENGTH_OVERHEAD + request.id.stored().len() + request.reply.len());
    let entity = entity.kind().len() + entity.key().len();
    BATCH_OVERHEAD + entity + request + events.into_iter().map(event_bytes).sum::<usize>()
}

fn event_bytes(event: &NewEvent) -> usize {
    let tags: usize = event.tags.iter().map(|tag| LENGTH_OVERHEAD + tag.len()).sum();
    let metadata: usize = event
        .metadata
        .iter()
        .map(|(key, value)| 2 * LENGTH_OVERHEAD + key.len() + value.len())
        .sum();
    EVENT_OVERHEAD + event.name.len() + event.payload.len() + tags + metadata
}

fn check_strings(event: &NewEvent) -> Result<(), String> {
    if event.name.is_empty() {
        return Err("an event name is empty".into());
    }
    check_string("event name", &event.name)?;
    event.tags.iter().try_for_each(|tag| check_string("tag", tag))?;
    event.metadata.iter().try_for_each(|(key, value)| {
        check_string("metadata key", key)?;
        check_string("metadata value", value)
    })
}

fn check_string(what: &str, text: &str) -> Result<(), String> {
    if text.len() <= MAX_NAME_BYTES {
        return Ok(());
    }
    Err(format!("{what} has {} bytes, but the limit is {MAX_NAME_BYTES}", text.len()))
}

fn check_size(
    batch: &AppendBatch,
    what: &'static str,
    bytes: usize,
    limit: usize,
) -> Result<(), JournalError> {
    if bytes <= limit {
        return Ok(());
    }
    Err(JournalError::TooLarge { entity: batch.entity.clone(), what, bytes, limit })
}

fn invalid(batch: &AppendBatch, reason: String) -> JournalError {
    JournalError::InvalidBatch { entity: batch.entity.clone(), reason }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::tests::new_batch;

    fn batch(events: Vec<NewEvent>) -> AppendBatch {
        new_batch(EntityId::new("k", "1").expect("valid"), 0, events)
    }

    fn event(name: &str, payload: usize) -> NewEvent {
        NewEvent::new(name, 1, vec![0; payload])
    }

    fn limits() -> Limits {
        Limits { max_payload_bytes: 100, max_batch_events: 3, max_batch_bytes: 500 }
    }

    #[track_caller]
    fn assert_invalid(result: Result<(), JournalError>) {
        assert!(matches!(result, Err(JournalError::InvalidBatch { .. })), "{result:?}");
    }

    #[test]
    fn event_count_is_limited() {
        assert_invalid(check_batch(&batch(vec![]), &limits()));
        assert!(check_batch(&batch(vec![event("a", 0); 3]), &limits()).is_ok());
        assert_invalid(check_batch(&batch(vec![event("a", 0); 4]), &limits()));
        let wide = Limits { max_batch_events: usize::MAX, ..Limits::default() };
        let more = Position::MAX_RECORDS_PER_ENTRY + 1;
        assert_invalid(check_batch(&batch(vec![event("a", 0); more]), &wide));
        // The record that links batches takes a position, even for a single batch.
        assert_invalid(check_together(&[batch(vec![event("a", 0); more - 1])], &wide, 1));
    }

    #[test]
    fn string_lengths_are_limited() {
        let longest = "x".repeat(MAX_NAME_BYTES);
        let too_long = "x".repeat(MAX_NAME_BYTES + 1);
        let with = |name: &str, tag: &str, key: &str, value: &str| {
            let mut event = event(name, 0);
            event.tags.push(tag.into());
            event.metadata.insert(key.into(), value.into());
            check_batch(&batch(vec![event]), &Limits::default())
        };
        assert!(with(&longest, &longest, &longest, &longest).is_ok());
        assert!(with("n", "", "", "").is_ok());
        assert_invalid(with("", "t", "k", "v"));
        assert_invalid(with(&too_long, "t", "k", "v"));
        assert_invalid(with("n", &too_long, "k", "v"));
        assert_invalid(with("n", "t", &too_long, "v"));
        assert_invalid(with("n", "t", "k", &too_long));
    }

    #[test]
    fn payload_and_batch_sizes_are_limited() {
        assert!(check_batch(&batch(vec![event("a", 100)]), &limits()).is_ok());
        assert!(matches!(
            check_batch(&batch(vec![event("a", 101)]), &limits()),
            Err(JournalError::TooLarge { what: "event payload", bytes: 101, limit: 100, .. })
        ));
        assert!(matches!(
            check_batch(&batch(vec![event("a", 100); 3]), &limits()),
            Err(JournalError::TooLarge { what: "batch", limit: 500, .. })
        ));
    }
}
