//! The fuzz target for the files of an import.

use data_encoding::HEXLOWER;

use super::{
    input::{Lines, Next},
    line::{Line, Parsed, parse},
};

/// Reads a file and parses its lines. Returns whether it has lines, and all of them are valid.
pub(crate) fn file(data: &[u8]) -> bool {
    let Ok(mut lines) = Lines::new(data) else { return false };
    let mut is_valid = true;
    loop {
        match lines.read() {
            Ok(Next::Text(text)) => is_valid &= line(text).is_ok(),
            Ok(Next::Blank) => {}
            Ok(Next::Invalid(_)) => is_valid = false,
            Ok(Next::TooLong) | Err(_) => return false,
            Ok(Next::End) => return is_valid && lines.number > 0,
        }
    }
}

fn line(text: &str) -> Result<(), String> {
    match parse(text, None)? {
        Parsed::Marker(marker) => {
            let line = marker.to_line();
            assert!(matches!(parse(line.trim(), None), Ok(Parsed::Marker(it)) if it == marker));
            Ok(())
        }
        Parsed::Line(line) => {
            let Line { entity, fields, .. } = *line;
            assert_eq!(entity.to_string().parse().as_ref(), Ok(&entity));
            let bytes = fields.payload_bytes()?.or(fields.snapshot_bytes()?);
            assert!(
                text.to_ascii_lowercase().contains(&HEXLOWER.encode(&bytes.unwrap_or_default()))
            );
            fields.at_ms()?;
            fields.version()?;
            fields.tags()?;
            fields.metadata()?;
            fields.request().map(drop)
        }
    }
}
