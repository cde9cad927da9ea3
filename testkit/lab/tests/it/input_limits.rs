//! Tests that decoders reject input that is valid except for its size. `tests/fuzz.rs` tests their
//! other properties.

use duractor::{fuzzing, store::MAX_VALUE_BYTES};
use duractor_sinks::embedded::PageCursor;

/// Asserts that `start`, padded with zero digits, is accepted up to `limit` bytes and no further.
#[track_caller]
fn assert_limit(limit: usize, start: &str, accepts: fn(&[u8]) -> bool) {
    let padded = |len: usize| start.to_owned() + &"0".repeat(len - start.len());
    assert!(accepts(padded(limit).as_bytes()));
    assert!(!accepts(padded(limit + 2).as_bytes()));
}

#[test]
fn cursors_and_key_files_have_a_size_limit() {
    assert_limit((64 << 10) - "-checksum".len(), "1-", fuzzing::event_cursor);
    assert_limit(1024, "", fuzzing::scan_cursor);
    assert_limit(4 << 20, "", |text| String::from_utf8_lossy(text).parse::<PageCursor>().is_ok());
    let key: String = (0..32).map(|byte| format!("{byte:02x}")).collect();
    assert_limit(64 << 10, &format!("{key} #"), duractor_journal::fuzzing::key_file);
}

#[test]
fn store_values_have_a_size_limit() {
    let saved = |len: usize| {
        let text = postcard::to_stdvec(&"a".repeat(len)).unwrap();
        fuzzing::store_event(&[&[0, 9, 0, 1], &text[..]].concat())
    };
    assert!(saved(1000));
    assert!(!saved(MAX_VALUE_BYTES));
}
