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
//! history: the sequence of events and the resulting state. For a [workflow](duractor::workflow), it
//! also covers the steps that the function takes.

use std::{collections::BTreeMap, fmt::Write as _};

use bytes::Bytes;
use duractor::{
    AskError, EntityId, EntityRef, Event, EventSourced, Seq,
    codec::CodecError,
    query::QueryError,
    testing::{
        DELETED, decode_state, encode_state, from_hex, is_deletion, is_reserved, records, to_hex,
    },
};
use duractor_journal::NewEvent;
use serde::{Deserialize, Serialize};

use crate::simulator::replaying::Replaying;

/// The name of a line that holds the state after a workflow's deleted events.
pub(crate) const STATE: &str = "duractor.state";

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
/// framework's own events, such as reminders. If a workflow's first events were deleted, the first
/// line holds the state that they had produced.
///
/// # Errors
///
/// Returns the same errors as [`EntityRef::history`].
pub async fn record<E: EventSourced>(entity: &EntityRef<E>) -> Result<String, AskError> {
    let mut text = String::new();
    let records = records(entity).await?;
    let deleted_to = match records.first() {
        _ if E::REPLY_HISTORY.is_none() => None,
        Some(first) if first.seq == Seq(1) || is_deletion(first) => None,
        Some(first) => Some(Seq(first.seq.0 - 1)),
        None => Some(Seq::MAX),
    };
    let mut events = Vec::new();
    if let Some(seq) = deleted_to {
        let past = entity.state_as_of(seq).await.map_err(|error| match error {
            QueryError::Failed(error) => error,
            error => {
                let (name, reason) = ("state".to_owned(), error.to_string());
                AskError::Codec(CodecError::Encode { name, reason })
            }
        })?;
        let state =
            NewEvent::new(STATE, 1, encode_state::<E>(&past.state).map_err(AskError::Codec)?);
        events.extend((past.revision > Seq::ZERO).then_some((past.revision, state)));
    }
    events.extend(records.into_iter().map(|record| (record.seq, record.event)));
    for (seq, event) in events {
        let line = Line {
            kind: E::KIND.to_owned(),
            key: entity.id().key().to_owned(),
            seq: seq.0,
            event: event.name.to_string(),
            version: event.schema_version,
            payload: to_hex(&event.payload),
        };
        // Serializing strings and numbers cannot fail, and neither can writing to a `String`.
        let _ = writeln!(text, "{}", serde_json::to_string(&line).unwrap_or_default());
    }
    Ok(text)
}

/// Replays the recorded entities of one kind with the current code and returns their states by key.
///
/// The function of a workflow, `Run<W>`, runs through each recorded history, including those that
/// have finished or continued as new.
///
/// # Panics
///
/// Panics if the text has no entity of this kind, if any events cannot be decoded, or if a workflow
/// no longer takes its recorded steps. The message lists all such events and steps.
#[must_use]
#[track_caller]
pub fn replay<E: EventSourced>(text: &str) -> BTreeMap<String, E::State> {
    let entities = entities(E::KIND, text);
    assert!(!entities.is_empty(), "the recording has no entity of kind {:?}", E::KIND);
    let _replaying = Replaying::set(true);
    let cleared_by = E::REPLY_HISTORY.map_or(&[][..], |history| history.cleared_by);
    let (mut states, mut unread, mut faults) = (BTreeMap::new(), String::new(), String::new());
    for (key, events) in entities {
        let mut check = |state: &E::State| {
            let id = EntityId::from_stored(E::KIND, &key);
            if let Ok(Err(reason)) = id.map(|id| E::check_recovered(&id, state)) {
                let _ = write!(faults, "\n{}/{key}: {reason}", E::KIND);
            }
        };
        let mut state = E::State::default();
        for (event, seq) in events.iter().zip(1..) {
            if &*event.name == DELETED || cleared_by.contains(&&*event.name) {
                check(&state);
            }
            if let Err(error) = apply::<E>(&mut state, event) {
                let _ = write!(unread, "\n{}/{key}, event {seq}: {error}", E::KIND);
            }
        }
        check(&state);
        states.insert(key, state);
    }
    assert!(unread.is_empty(), "recorded events can no longer be decoded:{unread}");
    assert!(faults.is_empty(), "the current code would quarantine recorded workflows:{faults}");
    states
}

fn apply<E: EventSourced>(state: &mut E::State, event: &NewEvent) -> Result<(), CodecError> {
    match &*event.name {
        DELETED => *state = E::State::default(),
        STATE => *state = decode_state::<E>(&event.payload)?,
        name if is_reserved(name) => {}
        name => {
            let events = E::Event::decode(name, event.schema_version, &event.payload)?;
            events.iter().for_each(|event| E::apply(state, event));
        }
    }
    Ok(())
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
            line.seq == last + 1 || (last == 0 && [DELETED, STATE].contains(&&*line.event)),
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
