//! Reading and parsing of configuration files. No message contains a secret from the file.

use std::{fs, io::Read, path::Path};

use toml::{Table, Value};

use super::{
    error::redact,
    keys::{KEYS, Key},
    suggest::nearest,
    value::Raw,
};

const MAX_BYTES: u64 = 4 << 20;

/// Reads a text file in UTF-8 or UTF-16.
pub(super) fn read(path: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    fs::File::open(path)
        .and_then(|file| file.take(MAX_BYTES + 1).read_to_end(&mut bytes))
        .map_err(|error| match std::path::absolute(path) {
            Ok(absolute) if path.is_relative() => {
                format!("cannot read {}: {error}", absolute.display())
            }
            _ => format!("cannot read it: {error}"),
        })?;
    if bytes.len() as u64 > MAX_BYTES {
        return Err(format!("the file is larger than {} MiB", MAX_BYTES >> 20));
    }
    decode(bytes)
}

fn decode(bytes: Vec<u8>) -> Result<String, String> {
    // TOML starts with an ASCII character, so UTF-16 is recognizable without a byte order mark.
    let unit: fn([u8; 2]) -> u16 = match bytes[..] {
        [0xFF, 0xFE, ..] | [1..=0x7F, 0, ..] => u16::from_le_bytes,
        [0xFE, 0xFF, ..] | [0, 1..=0x7F, ..] => u16::from_be_bytes,
        _ => {
            return String::from_utf8(bytes).map_err(|error| {
                let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
                let line = valid.split(|byte| *byte == b'\n').count();
                format!("line {line} is not valid UTF-8; save the file as UTF-8")
            });
        }
    };
    let (pairs, rest) = bytes.as_chunks::<2>();
    let text = String::from_utf16(&Vec::from_iter(pairs.iter().copied().map(unit))).ok();
    text.filter(|text| rest.is_empty() && !text.contains('\0'))
        .ok_or_else(|| "the file is neither UTF-8 nor UTF-16; save it as UTF-8".to_owned())
}

/// Returns the values of a TOML document by their full names, sorted.
pub(super) fn parse(text: &str) -> Result<Vec<(String, Raw)>, String> {
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
    let table = text.parse::<Table>().map_err(|error| parse_error(&error.to_string(), &text))?;
    let mut values = Vec::new();
    for (name, value) in table {
        flatten(name, value, &mut values);
    }
    values.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(values)
}

fn flatten(name: String, value: Value, into: &mut Vec<(String, Raw)>) {
    match value {
        Value::Table(table) if Key::find(&name).is_none() => {
            for (key, value) in table {
                flatten(format!("{name}.{key}"), value, into);
            }
        }
        value => into.push((name, to_raw(value))),
    }
}

fn to_raw(value: Value) -> Raw {
    match value {
        Value::String(text) => Raw::Text(text),
        Value::Datetime(time) => Raw::Text(time.to_string()),
        Value::Array(each) => Raw::List(each.into_iter().map(to_raw).collect()),
        Value::Table(_) => Raw::Table,
        Value::Integer(number) => Raw::Integer(number),
        Value::Float(number) => Raw::Unquoted(number.to_string()),
        Value::Boolean(switch) => Raw::Unquoted(switch.to_string()),
    }
}

/// Rewrites the parser's error, which quotes the source line, as one line without secrets.
fn parse_error(error: &str, text: &str) -> String {
    let is_quote = |line: &str| {
        line.trim_start_matches(|c: char| c == ' ' || c.is_ascii_digit()).starts_with('|')
    };
    let parts: Vec<_> = error.lines().filter(|line| !line.is_empty() && !is_quote(line)).collect();
    let mut message = parts.join(": ");
    let number = error.split_once("at line ").and_then(|(_, rest)| rest.split_once(','));
    let number = number.and_then(|(number, _)| number.parse::<usize>().ok());
    let line = number.and_then(|n| text.lines().nth(n.checked_sub(1)?)).unwrap_or_default();
    let setting = line.split('#').next().unwrap_or_default().trim();
    if is_public(setting) {
        message += &format!(", in `{setting}`");
    }
    if line.starts_with("```") {
        message += "; remove the Markdown code fence";
    } else if line.contains(['“', '”', '„', '‘', '’']) {
        message += "; replace the typographic quotes with \"";
    } else if line.contains('\u{a0}') {
        message += "; replace the no-break spaces with ordinary ones";
    } else if setting.contains('\\') {
        message += "; write a value that contains backslashes in 'single quotes'";
    } else if setting.contains('=')
        && !setting.contains(['"', '\''])
        && !error.contains("duplicate")
    {
        message += "; every value except a plain number, true and false needs \"quotes\"";
    }
    message
}

/// Returns whether a line sets one key that is known and not secret.
fn is_public(line: &str) -> bool {
    let Some((name, value)) = line.split_once('=') else { return false };
    let is_named = |key: &Key| name.trim() == key.name || name.trim() == key.split().1;
    !value.contains('=')
        && redact(value) == value
        && !name.contains("key_")
        && KEYS.iter().any(|key| is_named(key) && !key.is_secret())
}

/// Returns the message for an unknown key, suggesting a similar key if there is one.
pub(super) fn unknown_key(name: &str) -> String {
    if KEYS.iter().any(|key| key.split().0 == name) {
        return format!("this is a section, not a value; write [{name}] above its keys");
    }
    match nearest(name) {
        Some((key, distance)) if distance <= 3 => {
            format!("unknown key; did you mean {}?", key.name)
        }
        _ => "unknown key".into(),
    }
}
