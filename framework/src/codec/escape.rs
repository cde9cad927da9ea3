//! The marker of a command or reply that postcard cannot represent.
//!
//! ```text
//! marker   1   each field as a string of JSON
//! marker   0   why the value cannot be decoded, as UTF-8
//! ```
//!
//! The marker starts with an overlong varint, so a release that does not know it fails to decode
//! the payload. A payload whose postcard encoding happens to start with the marker is escaped too.

const MARKER: &[u8] = b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\x9c\x4e\xd1\x27\x6b\xe3\x58\xa0";

/// The encoding of a payload's fields.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Encoding {
    Postcard,
    Json,
    /// The value has no encoding that preserves it.
    Unreadable,
}

impl Encoding {
    /// Returns the encoding of a payload, and the bytes after its prefix.
    #[inline]
    pub(super) fn of(payload: &[u8]) -> (Self, &[u8]) {
        match payload.strip_prefix(MARKER) {
            None => (Self::Postcard, payload),
            Some([1, fields @ ..]) => (Self::Json, fields),
            Some(rest) => (Self::Unreadable, rest.get(1..).unwrap_or_default()),
        }
    }

    /// Returns the bytes with which a payload in this encoding starts.
    pub(super) fn prefix(self) -> Vec<u8> {
        match self {
            Self::Postcard => Vec::new(),
            Self::Json => [MARKER, &[1]].concat(),
            Self::Unreadable => [MARKER, &[0]].concat(),
        }
    }
}
