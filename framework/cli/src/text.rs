//! Formatting values for people, and making untrusted text safe for a terminal.

use std::{
    fmt::{Display, Write},
    time::{Duration, UNIX_EPOCH},
};

/// The last second that RFC 3339 can express.
const MAX_TIME_S: u64 = 253_402_300_799;

/// Returns whether a character can control a terminal, reorder text, or hide in it.
fn is_unsafe(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{feff}')
        || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}')
        || matches!(c, '\u{e0000}'..='\u{e007f}')
}

/// Replaces unsafe characters, including line breaks, with escapes such as `\n` and `\u{1b}`.
pub(crate) fn escape(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        if is_unsafe(c) { safe.extend(c.escape_default()) } else { safe.push(c) }
    }
    safe
}

/// Returns valid JSON text on one line, with the same value but without raw unsafe characters.
pub(crate) fn escape_json(json: &str) -> String {
    let mut safe = String::with_capacity(json.len());
    for c in json.trim().chars() {
        match c {
            // In valid JSON, these occur only between tokens, and the others only in strings.
            '\n' | '\r' | '\t' => safe.push(' '),
            c if is_unsafe(c) => {
                for unit in c.encode_utf16(&mut [0; 2]) {
                    let _ = write!(safe, "\\u{unit:04x}");
                }
            }
            c => safe.push(c),
        }
    }
    safe
}

/// Formats milliseconds since the Unix epoch as a time in UTC.
pub(crate) fn time(ms: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_secs((ms / 1000).min(MAX_TIME_S));
    humantime::format_rfc3339_seconds(time).to_string()
}

/// Like [`time`], with milliseconds.
pub(crate) fn exact_time(ms: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(ms.min(MAX_TIME_S * 1000));
    humantime::format_rfc3339_millis(time).to_string()
}

/// Formats a duration in one unit.
pub(crate) fn duration(ms: u64) -> String {
    match ms {
        ..2_000 => format!("{ms} ms"),
        2_000..120_000 => format!("{} s", ms / 1_000),
        120_000..7_200_000 => format!("{} min", ms / 60_000),
        7_200_000..172_800_000 => format!("{} h", ms / 3_600_000),
        _ => format!("{} days", ms / 86_400_000),
    }
}

/// Formats microseconds as milliseconds.
pub(crate) fn micros(us: u64) -> String {
    format!("{:.1} ms", us as f64 / 1000.0)
}

pub(crate) fn bytes(bytes: u64) -> String {
    bytesize::ByteSize(bytes).to_string()
}

/// Formats a value, or a dash if there is none.
pub(crate) fn optional(value: Option<impl Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Formats a version of Duractor with its commit, as `--version` does.
pub(crate) fn release(version: &str, commit: Option<&String>) -> String {
    commit.map_or_else(|| version.to_owned(), |commit| format!("{version} ({commit})"))
}

pub(crate) fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

/// Formats a number with a noun that has a regular plural.
pub(crate) fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

pub(crate) fn yes_no(value: bool) -> &'static str {
    if value { "yes" } else { "no" }
}

/// Returns the name that a unit variant has in JSON.
pub(crate) fn name(variant: impl serde::Serialize) -> String {
    let value = serde_json::to_value(variant).unwrap_or_default();
    value.as_str().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const HOSTILE: &str = "é\x1b[2J\r\n\x7f\u{9b}\u{202e}\u{2066}\u{e0041}日";

    #[test]
    fn unsafe_characters_become_visible() {
        assert_eq!(escape(HOSTILE), r"é\u{1b}[2J\r\n\u{7f}\u{9b}\u{202e}\u{2066}\u{e0041}日");
    }

    #[test]
    fn escaped_json_keeps_its_value() {
        let value = json!({ HOSTILE: [HOSTILE, "\\\u{9b}"] });
        let safe = escape_json(&format!("{value:#}\r\n"));
        assert!(!safe.contains(is_unsafe), "{safe:?}");
        assert_eq!(serde_json::from_str::<Value>(&safe).unwrap(), value);
    }

    #[test]
    fn any_time_can_be_formatted() {
        assert_eq!(time(86_400_999), "1970-01-02T00:00:00Z");
        assert_eq!(time(u64::MAX), "9999-12-31T23:59:59Z");
    }
}
