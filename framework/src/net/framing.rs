//! Frames between nodes of the protocols that are in postcard: a byte for the version of the protocol, a
//! byte for what it is, and the fields. What goes wrong is for the log.

use bytes::Bytes;
use duractor_journal::Effect;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// Room for most commands and their answers: a frame is written byte by byte, and would move again and again.
const USUAL: usize = 256;
/// The longest text of an error on the way, in bytes: it is for people.
const MAX_TEXT: usize = 1024;

/// Why what was asked of another node has no answer. What each protocol says in its own words comes last, as
/// bytes with a length: a release that does not know those reads the rest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Refusal {
    /// Whether what was asked may have taken effect.
    unknown: bool,
    /// Whether it may be answered a little later.
    pub(crate) may_pass: bool,
    /// What the error says.
    pub(crate) text: String,
    /// The protocol's own words, in postcard. Empty where it has none for this.
    why: Bytes,
}

impl Refusal {
    pub(crate) fn new(
        effect: Effect,
        may_pass: bool,
        text: impl ToString,
        why: Option<impl Serialize>,
    ) -> Self {
        // Plain enums, which encode. Without it, the rest would still be true.
        let why = why.and_then(|why| postcard::to_stdvec(&why).ok()).unwrap_or_default();
        let unknown = effect == Effect::Unknown;
        Self { unknown, may_pass, text: short(text), why: why.into() }
    }

    pub(crate) fn effect(&self) -> Effect {
        if self.unknown { Effect::Unknown } else { Effect::None }
    }

    /// The protocol's own words, where there are some that are known here.
    pub(crate) fn why<W: DeserializeOwned>(&self) -> Option<W> {
        unpack(&self.why).ok()
    }
}

/// A text for people, cut where it is too long to travel.
pub(crate) fn short(text: impl ToString) -> String {
    let mut text = text.to_string();
    let end = (0..=MAX_TEXT.min(text.len())).rev().find(|at| text.is_char_boundary(*at));
    text.truncate(end.unwrap_or(0));
    text
}

/// A frame.
pub(crate) fn pack(version: u8, what: u8, fields: &impl Serialize) -> Result<Bytes, String> {
    let mut frame = Vec::with_capacity(USUAL);
    frame.extend_from_slice(&[version, what]);
    let frame = postcard::to_extend(fields, frame);
    frame.map(Bytes::from).map_err(|error| error.to_string())
}

/// What a frame of this version is, and its fields.
pub(crate) fn open(version: u8, frame: &[u8]) -> Result<(u8, &[u8]), String> {
    let (&[theirs, what], fields) =
        frame.split_first_chunk().ok_or_else(|| "it is too short".to_owned())?;
    if theirs != version {
        return Err(format!("its version is {theirs}, and {version} is spoken here"));
    }
    Ok((what, fields))
}

/// The fields, where they are of this type and nothing else.
pub(crate) fn unpack<T: DeserializeOwned>(fields: &[u8]) -> Result<T, String> {
    match postcard::take_from_bytes(fields) {
        Ok((fields, [])) => Ok(fields),
        Ok(_) => Err("it is too long".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_cut_at_a_character() {
        let long = "é".repeat(MAX_TEXT);
        assert_eq!(short(&long).len(), MAX_TEXT);
        assert!(short("x".to_owned() + &long).len() < MAX_TEXT);
    }
}
