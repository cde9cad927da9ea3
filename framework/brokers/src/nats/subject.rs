//! Keys as subjects, and attributes as headers.

use bytes::Bytes;
use percent_encoding::{
    AsciiSet, CONTROLS, percent_decode_str, percent_encode, utf8_percent_encode,
};

/// The characters that CloudEvents encodes in a header.
const IN_HEADER: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%');
const IN_TOKEN: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'.').add(b'*').add(b'>');

/// Returns the subject for a key. A token cannot be empty, so an empty key becomes `%`.
pub(super) fn of(stream: &str, key: &[u8]) -> String {
    format!("{stream}.{}{}", percent_encode(key, IN_TOKEN), if key.is_empty() { "%" } else { "" })
}

/// Returns the key in a subject.
pub(super) fn key(subject: &str) -> Option<Bytes> {
    Some(percent_decode_str(subject.split_once('.')?.1).collect())
}

pub(super) fn attribute(value: &str) -> String {
    utf8_percent_encode(value, IN_HEADER).to_string()
}
