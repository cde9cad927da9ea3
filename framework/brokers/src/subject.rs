//! Keys as NATS subjects, and attributes as headers. Pure, so that it is fuzzed without the client.

use bytes::Bytes;
use percent_encoding::{AsciiSet, CONTROLS, percent_encode_byte, utf8_percent_encode};

/// The characters that CloudEvents encodes in a header.
const IN_HEADER: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%');

/// Returns whether a token cannot contain a character.
fn is_reserved(character: char) -> bool {
    matches!(character, '.' | '*' | '>') || character.is_whitespace() || character.is_control()
}

/// Returns the character whose escape begins `text`, if that is `%` or a reserved one.
fn escaped(text: &str) -> Option<char> {
    let (triples, _) = text.as_bytes().as_chunks::<3>();
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let byte = |&[percent, high, low]: &[u8; 3]| {
        (percent == b'%').then_some((digit(high)? * 16 + digit(low)?) as u8)
    };
    let bytes: Vec<_> = triples.iter().take(3).map_while(byte).collect();
    let character = bytes.utf8_chunks().next()?.valid().chars().next()?;
    (character == '%' || is_reserved(character)).then_some(character)
}

/// Returns the subject for a key. A token cannot be empty, so an empty key becomes `%`.
pub(crate) fn of(stream: &str, key: &[u8]) -> String {
    let mut subject = format!("{stream}.{}", if key.is_empty() { "%" } else { "" });
    for chunk in key.utf8_chunks() {
        let text = chunk.valid();
        for (at, character) in text.char_indices() {
            if is_reserved(character) || character == '%' && escaped(&text[at..]).is_some() {
                subject.extend(text[at..][..character.len_utf8()].bytes().map(percent_encode_byte));
            } else {
                subject.push(character);
            }
        }
        subject.extend(chunk.invalid().iter().copied().map(percent_encode_byte));
    }
    subject
}

/// Returns the key in a subject.
pub(crate) fn key(subject: &str) -> Option<Bytes> {
    let mut rest = subject.split_once('.')?.1;
    let mut key = Vec::with_capacity(rest.len());
    while let Some(character) = rest.chars().next() {
        let decoded = if character == '%' { escaped(rest) } else { None };
        rest = &rest[decoded.map_or(character.len_utf8(), |it| 3 * it.len_utf8())..];
        match decoded.unwrap_or(character) {
            // The server's JSON has this for any byte that is not UTF-8, so it may be another key.
            char::REPLACEMENT_CHARACTER => key.push(0xff),
            character => key.extend(character.encode_utf8(&mut [0; 4]).bytes()),
        }
    }
    Some(key.into())
}

pub(crate) fn attribute(value: &str) -> String {
    utf8_percent_encode(value, IN_HEADER).to_string()
}

/// Splits a block of headers into names and values. A malformed line yields `None`.
pub(crate) fn headers(block: &[u8]) -> impl Iterator<Item = Option<(&str, &[u8])>> {
    // The first line has the protocol's version.
    let lines = block.split(|it| *it == b'\n').skip(1).map(<[u8]>::trim_ascii);
    lines.filter(|line| !line.is_empty()).map(|line| {
        let at = line.iter().position(|it| *it == b':')?;
        Some((str::from_utf8(&line[..at]).ok()?, line[at + 1..].trim_ascii()))
    })
}
