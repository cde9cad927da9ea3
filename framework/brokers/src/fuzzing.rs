//! The entry points of the fuzz targets. Each returns whether its input was valid.

use crate::subject;

/// Reads the key in a subject, and checks that the same text survives as a key.
#[must_use]
pub fn nats_subject(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let again = subject::key(&subject::of("stream", bytes)).expect("the subject has a key");
    // An empty key has a placeholder, and invalid UTF-8 is not decoded.
    assert!(again == bytes || text.is_empty() || text.contains(char::REPLACEMENT_CHARACTER));
    assert!(subject::attribute(&text).bytes().all(|it| it.is_ascii_graphic()));
    subject::key(&text).is_some()
}

/// Splits the headers of a message.
#[must_use]
pub fn nats_headers(bytes: &[u8]) -> bool {
    subject::headers(bytes).all(|header| header.is_some())
}
