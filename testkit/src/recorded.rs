//! Recorded journals: the events of real entities, stored as text next to an application's tests.
//! Each later release replays them to show that it can still read users' data and derives the same
//! state from it.
//!
//! [`record`] produces the text from a node running the current release:
//!
//! ```no_run
//! # use duractor::{EntityRef, EventSourced};
//! # async fn keep<Order: EventSourced>(order: EntityRef<Order>) -> Result<(), Box<dyn std::error::Error>> {
//! std::fs::write("tests/recorded/1.4.jsonl", duractor_testkit::recorded::record(&order).await?)?;
//! # Ok(())
//! # }
//! ```
//!
//! One file can hold the recordings of several entities, including entities of different kinds. A
//! test in a later release reads it with [`replay`], or continues from it in the entity test kit
//! with [`given_recorded`](crate::entity::EntityTestKitBuilder::given_recorded). Production data
//! may be confidential, and payloads are included as stored, so review the text before committing
//! it.
//!
//! Golden bytes ([`duractor::golden()`]) cover each event in isolation. A recording covers a whole
//! history: the sequence of events and the resulting state.

use std::{collections::BTreeMap, fmt::Write as _};

use bytes::Bytes;
use duractor::{
    AskError, EntityRef, Event, EventSourced,
    testing::{DELETED, from_hex, is_reserved, records, to_hex},
};
use duractor_journal::NewEvent;
use serde::{Deserialize, Serialize};

/// One recorded event, stored as a line of JSON.
#[derive(Debug, Serialize, Deserialize)]
struct Line {
    kind: String,
    key: String,
    seq: u64,
    event: String,
    version: u16,
    payload: String,
}

/// Returns all events of an entity in order, as one JSON object per line. This includes the
/// framework's own events, such as reminders.
///
/// # Errors
///
/// Returns the same errors as [`EntityRef::history`].
pub async fn record<E: EventSourced>(entity: &EntityRef<E>) -> Result<String, AskError> {
    let mut text = String::new();
    for record in records(entity).await? {
        let line = Line {
            kind: record.entity.kind().to_owned(),
            key: record.entity.key().to_owned(),
            seq: record.seq.0,
            event: record.event.name.to_string(),
            version: record.event.schema_version,
            payload: to_hex(&record.event.payload),
        };
        // Serializing strings and numbers cannot fail, and neither can writing to a `String`.
        let _ = writeln!(text, "{}", serde_json::to_string(&line).unwrap_or_default());
    }
    Ok(text)
}

/// Replays the recorded entities of one kind with the current code and returns their states by key.
///
/// # Panics
///
/// Panics if the text has no entity of this kind, or if any events cannot be decoded. The message
/// lists all such events.
#[must_use]
#[track_caller]
pub fn replay<E: EventSourced>(text: &str) -> BTreeMap<String, E::State> {
    let entities = entities(E::KIND, text);
    assert!(!entities.is_empty(), "the recording has no entity of kind {:?}", E::KIND);
    let (mut states, mut unread) = (BTreeMap::new(), String::new());
    for (key, events) in entities {
        let mut state = E::State::default();
        for (event, seq) in events.iter().zip(1..) {
            if &*event.name == DELETED {
                state = E::State::default();
            }
            if is_reserved(&event.name) {
                continue;
            }
            match E::Event::decode(&event.name, event.schema_version, &event.payload) {
                Ok(events) => events.iter().for_each(|event| E::apply(&mut state, event)),
                Err(error) => {
                    let _ = write!(unread, "\n{}/{key}, event {seq}: {error}", E::KIND);
                }
            }
        }
        states.insert(key, state);
    }
    assert!(unread.is_empty(), "recorded events can no longer be decoded:{unread}");
    states
}

/// Returns the events of the recorded entities of one kind, by key.
#[track_caller]
pub(crate) fn entities(kind: &str, text: &str) -> BTreeMap<String, Vec<NewEvent>> {
    let mut entities: BTreeMap<String, Vec<NewEvent>> = BTreeMap::new();
    let mut newest = BTreeMap::new();
    for (text, number) in text.lines().zip(1..).filter(|(text, _)| !text.trim().is_empty()) {
        let line = match serde_json::from_str::<Line>(text) {
            Ok(line) => line,
            Err(error) => panic!("line {number} is not a recorded event: {error}"),
        };
        if line.kind != kind {
            continue;
        }
        let last = newest.insert(line.key.clone(), line.seq).unwrap_or(0);
        let events = entities.entry(line.key).or_default();
        assert!(
            line.seq == last + 1 || (last == 0 && line.event == DELETED),
            "line {number}: event {} follows event {}; the events in between were not recorded \
             or were deleted after a snapshot, and the state cannot be rebuilt without them",
            line.seq,
            last
        );
        match from_hex(&line.payload) {
            Ok(payload) => {
                events.push(NewEvent::new(line.event, line.version, Bytes::from(payload)))
            }
            Err(error) => panic!("line {number}: {error}"),
        }
    }
    entities
}
