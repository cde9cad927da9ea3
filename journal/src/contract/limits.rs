//! Cases for batch limits.

use super::*;

/// Asserts that a batch for a new entity is rejected without side effects, and returns the error.
async fn assert_rejected<P: Provider>(kit: &Kit<'_, P>, batch: AppendBatch) -> JournalError {
    let id = batch.entity.clone();
    let error = expect_unwritten(kit.journal().append(batch).await);
    assert_eq!(kit.head(&id).await, Head::default(), "{id} has a head after a rejected append");
    assert!(kit.read(&id, ReplayRange::ALL).await.is_empty(), "{id} was written to");
    error
}

/// Appends events to a new entity and asserts that they are read back unchanged.
async fn assert_round_trips<P: Provider>(kit: &Kit<'_, P>, id: &EntityId, events: Vec<NewEvent>) {
    let batch = kit.batch(id, 0, events.clone());
    kit.journal().append(batch).await.unwrap_or_else(|error| panic!("{id}: {error}"));
    let records = kit.read(id, ReplayRange::ALL).await;
    assert_eq!(records.len(), events.len(), "{id}");
    for (record, event) in records.into_iter().zip(events) {
        assert_eq!(record.event, event, "{id}: event {}", record.seq);
    }
}

/// A maximum-size payload round-trips. One byte more is rejected, and nothing is written.
pub async fn the_largest_payload_fits_and_no_larger<P: Provider>(provider: &P) {
    let kit = Kit::open(provider).await;
    let limit = kit.journal().limits().max_payload_bytes;
    assert_round_trips(&kit, &entity("largest"), vec![sized_event(limit)]).await;
    let id = entity("larger");
    let error = assert_rejected(&kit, kit.batch(&id, 0, vec![sized_event(limit + 1)])).await;
    let JournalError::TooLarge { entity, bytes, limit: stated, .. } = error else {
        panic!("unexpected error: {error:?}");
    };
    assert_eq!((entity, bytes, stated), (id, limit + 1, limit));
}

/// An empty payload is valid.
pub async fn an_event_may_have_no_payload<P: Provider>(provider: &P) {
    let kit = Kit::open(provider).await;
    let events = vec![sized_event(0), sized_event(3), sized_event(0)];
    assert_round_trips(&kit, &entity("empty"), events).await;
    assert_round_trips(&kit, &entity("only empty"), vec![sized_event(0)]).await;
}

/// A batch with the maximum number of events is written, and one with an extra event is rejected.
pub async fn the_fullest_batch_fits_and_no_fuller<P: Provider>(provider: &P) {
    let kit = Kit::open(provider).await;
    let max_events = kit.journal().limits().max_batch_events.min(Position::MAX_RECORDS_PER_ENTRY);
    assert_round_trips(&kit, &entity("full"), vec![sized_event(4); max_events]).await;
    let fuller = kit.batch(&entity("fuller"), 0, vec![sized_event(4); max_events + 1]);
    assert_error!(assert_rejected(&kit, fuller).await, JournalError::InvalidBatch { .. });
}

/// A batch is rejected if its events fit individually but not together, or if its reply is too
/// large.
pub async fn oversized_batch_is_rejected<P: Provider>(provider: &P) {
    let kit = Kit::open(provider).await;
    let limits = kit.journal().limits();
    let mut batch = kit.batch(&entity("heavy"), 0, Vec::new());
    let event = sized_event(limits.max_payload_bytes);
    while batch_bytes(&batch) <= limits.max_batch_bytes
        && batch.events.len() < limits.max_batch_events
    {
        batch.events.push(event.clone());
    }
    if batch_bytes(&batch) > limits.max_batch_bytes {
        let error = assert_rejected(&kit, batch.clone()).await;
        assert_error!(error, JournalError::TooLarge { .. });
        batch.events.pop();
        assert_round_trips(&kit, &entity("heavy"), batch.events).await;
    }
    let mut batch = kit.numbered(&entity("reply"), 0, 1);
    let reply = Bytes::from(vec![1; limits.max_batch_bytes + 1]);
    batch.request = Some(Request { id: RequestId::new("r").expect("valid"), reply });
    assert_error!(assert_rejected(&kit, batch).await, JournalError::TooLarge { .. });
}

/// Empty batches, empty names, and overlong names, tags and metadata are rejected. Maximum-length
/// strings are accepted.
pub async fn malformed_batches_are_rejected<P: Provider>(provider: &P) {
    let kit = Kit::open(provider).await;
    let id = entity("malformed");
    let longest = "n".repeat(MAX_NAME_BYTES);
    let too_long = "n".repeat(MAX_NAME_BYTES + 1);
    let event = |name: &str, tag: &str, key: &str, value: &str| {
        let mut event = NewEvent::new(name, 1, "payload");
        event.tags.push(tag.into());
        event.metadata.insert(key.into(), value.into());
        event
    };
    let malformed = [
        vec![],
        vec![event("", "t", "k", "v")],
        vec![event(&too_long, "t", "k", "v")],
        vec![event("n", &too_long, "k", "v")],
        vec![event("n", "t", &too_long, "v")],
        vec![event("n", "t", "k", "v"), event("n", "t", "k", &too_long)],
    ];
    for events in malformed {
        let error = assert_rejected(&kit, kit.batch(&id, 0, events)).await;
        assert_error!(error, JournalError::InvalidBatch { .. });
    }
    assert_round_trips(&kit, &id, vec![event(&longest, &longest, &longest, &longest)]).await;
}
