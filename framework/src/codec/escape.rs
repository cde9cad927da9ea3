//! The marker of a payload that is not just its fields in postcard.
//!
//! ```text
//! marker   1   each field as a string of JSON
//! marker   2   least (since start length)*   the fields of an event, of which some are ignorable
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
            Some([2, ..]) if let Some((_, fields)) = Ignorable::of(payload) => {
                (Self::Postcard, fields)
            }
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

pub(super) fn is_marked(payload: &[u8]) -> bool {
    payload.starts_with(MARKER)
}

/// The parts of an event that an older release can leave out. This type is stored.
#[derive(serde::Serialize, serde::Deserialize)]
pub(super) struct Ignorable {
    /// The oldest version as which the event may be read.
    pub(super) least: u16,
    /// The version that added each later field, and its start and length, in the order of storage.
    pub(super) fields: Vec<(u16, usize, usize)>,
}

impl Ignorable {
    fn of(payload: &[u8]) -> Option<(Self, &[u8])> {
        postcard::take_from_bytes(payload.strip_prefix(MARKER)?.strip_prefix(&[2])?).ok()
    }

    pub(super) fn prefix(&self) -> postcard::Result<Vec<u8>> {
        postcard::to_extend(self, [MARKER, &[2]].concat())
    }
}

/// Returns whether an event has fields that an older release reads past.
pub(crate) fn has_ignorable(payload: &[u8]) -> bool {
    Ignorable::of(payload).is_some()
}

/// Returns an event's payload in an earlier version, unless that lacks a field that is not ignorable.
pub(crate) fn as_version(payload: &[u8], version: u16) -> Option<Vec<u8>> {
    let (ignorable, fields) = Ignorable::of(payload).filter(|it| it.0.least <= version)?;
    let (mut kept, mut from) = (Vec::new(), 0);
    for (_, start, length) in ignorable.fields.into_iter().filter(|it| it.0 > version) {
        kept.extend(fields.get(from..start)?);
        from = start.checked_add(length)?;
    }
    kept.extend(fields.get(from..)?);
    Some(kept)
}
