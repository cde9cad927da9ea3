//! Fuzz targets for text from users and in files. Each returns whether its input was valid.

use std::{fmt::Debug, str::FromStr};

use duractor_journal::{NewEvent, Timestamp};

use crate::{
    cluster::{
        data_dir::{
            files::{parse_format, sum_of},
            mirror_file::MirrorFile,
        },
        model::witness::Record,
    },
    entity::{
        multi_site::stamp::{Clock, Stamp},
        trace::TraceContext,
    },
    services::{
        export, inspect::Cursor, projection::ConsistencyToken, query::cursor::EventCursor, schedule,
    },
};

/// Fuzzes a type that is written as text.
#[must_use]
pub fn parses<T: FromStr + ToString + PartialEq + Debug>(data: &[u8]) -> bool {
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

/// Fuzzes a cron expression, which may name a time zone.
#[must_use]
pub fn schedule(data: &[u8]) -> bool {
    str::from_utf8(data).is_ok_and(schedule::fuzzing::expression)
}

/// Fuzzes a file of the data directory, as it is and with a valid checksum.
#[must_use]
pub fn mirror_file(data: &[u8]) -> bool {
    let read = |line: &str| parse_format(format!("{line}\n{}", sum_of(line)).as_bytes(), 1);
    drop(parse_format::<MirrorFile>(data, 1));
    let Ok::<MirrorFile, _>(file) = read(&String::from_utf8_lossy(data)) else { return false };
    assert_eq!(read(&serde_json::to_string(&file).expect("encodes")), Ok(file));
    true
}

/// Fuzzes the record of a witness.
#[must_use]
pub fn witness_record(data: &[u8]) -> bool {
    let Ok(record) = Record::decode(data) else { return false };
    assert_eq!(Record::decode(&record.encode()), Ok(record));
    true
}
