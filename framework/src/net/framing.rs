//! Framing for postcard-based protocols between nodes.
//!
//! A frame is a protocol version byte, a message type byte and the fields. Errors are plain
//! strings, intended for the log.

use bytes::Bytes;
use duractor_journal::CommitStatus;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// The initial frame capacity, enough for most commands and replies. A frame is written byte by
/// byte and would otherwise be reallocated repeatedly.
const INITIAL_CAPACITY: usize = 256;
/// The maximum length in bytes of a transmitted error message, which is only for display.
const MAX_TEXT: usize = 1024;

/// An error response from another node.
///
/// The protocol-specific detail comes last as length-prefixed bytes, so a release that does not
/// understand it can still read the rest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rejection {
    /// Whether the request may have taken effect.
    unknown: bool,
    /// Whether the error is transient.
    pub(crate) is_transient: bool,
    /// The error message.
    pub(crate) text: String,
    /// The protocol-specific detail, encoded with postcard. Empty if there is none.
    reason: Bytes,
}

impl Rejection {
    pub(crate) fn new(
        effect: CommitStatus,
        is_transient: bool,
        text: impl ToString,
        reason: Option<impl Serialize>,
    ) -> Self {
        // The details are plain enums, which always encode. Without them, the other fields are
        // still correct.
        let reason =
            reason.and_then(|reason| postcard::to_stdvec(&reason).ok()).unwrap_or_default();
        let unknown = effect == CommitStatus::Unknown;
        Self { unknown, is_transient, text: short(text), reason: reason.into() }
    }

    pub(crate) fn effect(&self) -> CommitStatus {
        if self.unknown { CommitStatus::Unknown } else { CommitStatus::None }
    }

    /// Returns the protocol-specific detail, if it is present and this release can decode it.
    pub(crate) fn reason<W: DeserializeOwned>(&self) -> Option<W> {
        unpack(&self.reason).ok()
    }
}

/// Truncates a message to the maximum transmitted length.
pub(crate) fn short(text: impl ToString) -> String {
    let mut text = text.to_string();
    let end = (0..=MAX_TEXT.min(text.len())).rev().find(|at| text.is_char_boundary(*at));
    text.truncate(end.unwrap_or(0));
    text
}

/// Encodes a frame.
pub(crate) fn pack(
    version: u8,
    message_type: u8,
    fields: &impl Serialize,
) -> Result<Bytes, String> {
    let mut frame = Vec::with_capacity(INITIAL_CAPACITY);
    frame.extend_from_slice(&[version, message_type]);
    let frame = postcard::to_extend(fields, frame);
    frame.map(Bytes::from).map_err(|error| error.to_string())
}

/// Returns a frame's message type and encoded fields. Accepts every frame version from 1 up to
/// `version`, the newest of the caller's protocol.
pub(crate) fn open(version: u8, frame: &[u8]) -> Result<(u8, &[u8]), String> {
    let (&[theirs, message_type], fields) =
        frame.split_first_chunk().ok_or_else(|| "the frame is too short".to_owned())?;
    if !(1..=version).contains(&theirs) {
        return Err(format!(
            "the frame has protocol version {theirs}, but this node supports versions 1 to \
             {version}"
        ));
    }
    Ok((message_type, fields))
}

/// Decodes the fields as `T`, rejecting trailing bytes.
pub(crate) fn unpack<'a, T: Deserialize<'a>>(fields: &'a [u8]) -> Result<T, String> {
    match postcard::take_from_bytes(fields) {
        Ok((fields, [])) => Ok(fields),
        Ok(_) => Err("the frame has trailing bytes".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncates_at_char_boundary() {
        let long = "é".repeat(MAX_TEXT);
        assert_eq!(short(&long).len(), MAX_TEXT);
        assert!(short("x".to_owned() + &long).len() < MAX_TEXT);
    }

    #[test]
    fn older_frame_versions_stay_readable() {
        let accepted = |theirs| open(2, &[theirs, 7, 42]) == Ok((7, &[42][..]));
        assert_eq!([0, 1, 2, 3].map(accepted), [false, true, true, false]);
    }
}
