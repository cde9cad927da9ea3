//! Parsing of numbers with units. Errors describe the cause, and the caller adds what is allowed.

use std::time::Duration;

use bytesize::ByteSize;
use humantime::DurationError;

/// What a number measures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    Count,
    Milliseconds,
    Bytes,
    BytesPerSecond,
    PerSecond,
    Percent,
}

impl Unit {
    /// Returns the unit with which the name of a key ends.
    pub(super) fn of(key: &str) -> Self {
        let units = [
            ("_ms", Self::Milliseconds),
            ("_bytes", Self::Bytes),
            ("bytes_per_s", Self::BytesPerSecond),
            ("_per_s", Self::PerSecond),
            ("_percent", Self::Percent),
        ];
        units.iter().find(|(suffix, _)| key.ends_with(suffix)).map_or(Self::Count, |it| it.1)
    }

    /// Returns the text that follows a number of this unit.
    pub(super) fn suffix(self) -> &'static str {
        match self {
            Self::Count => "",
            Self::Milliseconds => " milliseconds",
            Self::Bytes => " bytes",
            Self::BytesPerSecond => " bytes per second",
            Self::PerSecond => " per second",
            Self::Percent => " percent",
        }
    }

    /// Returns the advice for text that cannot be parsed.
    fn advice(self) -> &'static str {
        match self {
            Self::Milliseconds => "write a number, or a duration such as \"500ms\" or \"1m30s\"",
            Self::Bytes => "write a number, or a size such as \"64MB\" or \"64 MiB\"",
            Self::BytesPerSecond => "write a number, or a rate such as \"8MB\" or \"8 MiB/s\"",
            Self::Count | Self::PerSecond | Self::Percent => "this is not a whole number",
        }
    }

    /// Parses a number of this unit between two bounds, inclusive.
    pub(super) fn parse_within(self, text: &str, min: u64, max: u64) -> Result<u64, String> {
        let number = self.parse(text)?;
        if (min..=max).contains(&number) {
            return Ok(number);
        }
        let side = if number < min { "small" } else { "large" };
        Err(match whole(text).is_some() || number == u64::MAX {
            true => format!("this is too {side}"),
            false => format!("this is {number}{}, which is too {side}", self.suffix()),
        })
    }

    fn parse(self, text: &str) -> Result<u64, String> {
        let text = text.replace('_', "").replace(['\u{a0}', '\u{202f}'], " ");
        let text = match self {
            Self::Percent => text.strip_suffix('%').unwrap_or(&text),
            Self::BytesPerSecond | Self::PerSecond => text.strip_suffix("/s").unwrap_or(&text),
            _ => &text,
        };
        let text = text.trim().trim_start_matches('+');
        if text.is_empty() {
            return Err("the value is empty".into());
        }
        if text.starts_with('-') {
            return Err("this is negative".into());
        }
        if has_ambiguous_separator(text) {
            return Err("write it without thousands separators, and with '.' for a fraction".into());
        }
        if let Some(number) = whole(text) {
            return Ok(number);
        }
        match self {
            _ if text.parse::<f64>().is_ok() => Err(match self {
                Self::Milliseconds | Self::Bytes | Self::BytesPerSecond => {
                    format!("a fraction needs a unit; {}", self.advice())
                }
                _ => self.advice().into(),
            }),
            Self::Milliseconds => milliseconds(text),
            Self::Bytes | Self::BytesPerSecond => bytes(text).ok_or_else(|| self.advice().into()),
            _ => Err(self.advice().into()),
        }
    }
}

/// Returns whether text such as `1,500`, `1 500` or `1.000` means different numbers to different
/// readers.
fn has_ambiguous_separator(text: &str) -> bool {
    let separates = |three: &[u8]| {
        three[0].is_ascii_digit() && b", '".contains(&three[1]) && three[2].is_ascii_digit()
    };
    text.as_bytes().windows(3).any(separates) || text.ends_with(".000")
}

/// Parses a whole number, saturating. Accepts `3.0` and `6.4e+07`, which is how Helm and other
/// template engines print numbers.
fn whole(text: &str) -> Option<u64> {
    let float = || text.parse::<f64>().ok().filter(|it| it.fract() == 0.0).map(|it| it as u64);
    text.parse().ok().or_else(float)
}

/// Like [`humantime::parse_duration`], which panics on some sums near the largest duration.
///
/// # Errors
///
/// Fails if the text is not a duration, or has too many digits.
pub fn parse_duration(text: &str) -> Result<Duration, DurationError> {
    if text.len() > 48 || text.split(|c: char| !c.is_ascii_digit()).any(|run| run.len() > 11) {
        return Err(DurationError::NumberOverflow);
    }
    humantime::parse_duration(text)
}

fn milliseconds(text: &str) -> Result<u64, String> {
    if text.ends_with('M') {
        return Err("M can mean minutes or months; write m for minutes".into());
    }
    let mut text = text.to_lowercase();
    for name in ["milliseconds", "millisecond", "msecs"] {
        text = text.replace(name, "ms");
    }
    if text.starts_with('.') {
        text.insert(0, '0');
    }
    let duration = parse_duration(&text).map_err(|error| match error {
        DurationError::NumberOverflow => "this has too many digits",
        _ => Unit::Milliseconds.advice(),
    })?;
    // Rounding could turn a short time into 0, which disables several features.
    if !duration.subsec_nanos().is_multiple_of(1_000_000) {
        return Err("this is not a whole number of milliseconds".into());
    }
    Ok(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}

fn bytes(text: &str) -> Option<u64> {
    let text = text.to_lowercase().replace("bytes", "b").replace("byte", "b");
    let size = text.parse::<ByteSize>().ok()?.as_u64();
    // A fraction of a byte must not become 0, which means "no limit".
    (size > 0 || !text.contains(|c| ('1'..='9').contains(&c))).then_some(size)
}
