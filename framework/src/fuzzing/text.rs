//! Fuzz targets for text from users. Each returns whether its input was valid.

use std::{fmt::Debug, str::FromStr};

use duractor_journal::{NewEvent, Timestamp};

use crate::{
    entity::{
        multi_site::stamp::{Clock, Stamp},
        trace::TraceContext,
    },
    services::{export, inspect::Cursor, projection::ConsistencyToken, query::cursor::EventCursor},
};

fn parses<T: FromStr + ToString + PartialEq + Debug>(data: &[u8]) -> bool {
    let Ok(value) = String::from_utf8_lossy(data).parse::<T>() else { return false };
    assert_eq!(value.to_string().parse().ok(), Some(value));
    true
}

/// Fuzzes the cursor of an event query, as it is and with a valid checksum.
#[must_use]
pub fn event_cursor(data: &[u8]) -> bool {
    let checksum = format!("-{:08x}", crc32c::crc32c(data));
    parses::<EventCursor>(data) | parses::<EventCursor>(&[data, checksum.as_bytes()].concat())
}

/// Fuzzes the cursor of a scan of entities.
#[must_use]
pub fn scan_cursor(data: &[u8]) -> bool {
    parses::<Cursor>(data)
}

/// Fuzzes a consistency token.
#[must_use]
pub fn consistency_token(data: &[u8]) -> bool {
    parses::<ConsistencyToken>(data)
}

/// Fuzzes a `traceparent` header, and the `tracestate` in the next line.
#[must_use]
pub fn trace_context(data: &[u8]) -> bool {
    let parse = |parent: &str, state: &str| Some(TraceContext::parse(parent)?.with_state(state));
    let text = String::from_utf8_lossy(data);
    let (parent, state) = text.split_once('\n').unwrap_or((&text, ""));
    let Some(trace) = parse(parent, state) else { return false };
    assert!(trace.tracestate().len() <= 255);
    assert_eq!(parse(&trace.traceparent(), trace.tracestate()), Some(trace));
    true
}

/// Fuzzes the stamp of a multi-site event. The input is its metadata, as lines of `KEY=VALUE`.
#[must_use]
pub fn stamp(data: &[u8]) -> bool {
    let mut event = NewEvent::new("added", 1, "");
    let text = String::from_utf8_lossy(data);
    let entries = text.lines().filter_map(|line| line.split_once('='));
    event.metadata.extend(entries.map(|(key, value)| (key.to_owned(), value.to_owned())));
    let Some(stamp) = Stamp::of(&event) else { return false };
    Stamp::write(Some(&stamp), &mut event);
    assert_eq!(Stamp::of(&event).as_ref(), Some(&stamp));
    let mut clock = Clock::default();
    clock.advance(stamp.clone());
    assert!(clock.has(&stamp) && clock.has_causes(&stamp));
    assert!(clock.has_causes(&clock.next(stamp.replica, Timestamp(0))));
    true
}

/// Fuzzes the file of an import.
#[must_use]
pub fn import_file(data: &[u8]) -> bool {
    export::fuzzing::file(data)
}
