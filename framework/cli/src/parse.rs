//! The parsers of text from users and nodes.
//!
//! The lab includes this file to fuzz it, so it must not import from this crate.

use std::{sync::LazyLock, time::Duration};

use axum::http::Uri;
use duractor::{Env, config};
use duractor_admin::http::is_loopback;

const MAX_EVENT_BYTES: usize = 1 << 20;

/// Parses a time in RFC 3339, a date, which starts at midnight in UTC, or an age such as `24h`.
pub(crate) fn parse_time(text: &str) -> Result<u64, String> {
    static NOW: LazyLock<u64> = LazyLock::new(|| Env::production().clock.now().0);
    let text = text.trim();
    let midnight = if text.len() == "2025-03-01".len() { "T00:00:00Z" } else { "" };
    let time = chrono::DateTime::parse_from_rfc3339(&format!("{text}{midnight}")).ok();
    let age = || u64::try_from(config::parse_duration(text).ok()?.as_millis()).ok();
    let expected = "expected an age such as 24h, a date such as 2025-03-01, or a time with an \
                    offset such as 2025-03-01T12:00:00Z or 2025-03-01T13:00:00+01:00";
    let time = time.and_then(|time| time.timestamp_millis().try_into().ok());
    time.or_else(|| Some(NOW.saturating_sub(age()?))).ok_or_else(|| expected.to_owned())
}

/// Parses an admin address into the URL to which the routes' paths are appended.
pub(crate) fn base_url(at: &str, wants_tls: bool) -> Result<String, &'static str> {
    let expected = "expected http://HOST:PORT or https://HOST:PORT, optionally with a path";
    // The token must not cross the network in plain text unless the address asks for that.
    let plain = format!("http://{at}").parse::<Uri>();
    let is_local = plain.is_ok_and(|uri| uri.host().is_some_and(is_loopback));
    let default = if is_local && !wants_tls { "http" } else { "https" };
    let (scheme, rest) = at.split_once("://").unwrap_or((default, at));
    let scheme = scheme.to_ascii_lowercase();
    let uri: Uri = format!("{scheme}://{rest}").parse().map_err(|_| expected)?;
    let authority = uri.authority().ok_or(expected)?;
    if authority.as_str().contains('@') {
        return Err("pass credentials in DURACTOR_ADMIN_TOKEN or --token-file, not in the URL");
    }
    let has_valid_port = authority.port().is_some() || authority.as_str() == authority.host();
    if authority.host().is_empty() || !has_valid_port || uri.query().is_some() {
        return Err(expected);
    }
    match scheme.as_str() {
        "http" if wants_tls => Err("--ca and --cert need an https address"),
        "http" | "https" => {
            let path = uri.path().trim_end_matches('/').trim_end_matches("/api/v1");
            Ok(format!("{scheme}://{authority}{path}"))
        }
        _ => Err(expected),
    }
}

/// Parses a positive duration with a unit. The limit keeps deadlines from overflowing.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    const MAX: Duration = Duration::from_secs(100 * 366 * 86_400);
    match config::parse_duration(text.trim()) {
        Ok(duration) if !duration.is_zero() && duration <= MAX => Ok(duration),
        Ok(_) => Err("expected more than zero, and at most 100 years".to_owned()),
        Err(_) => Err("expected a number with a unit, such as 30s, 5m, 12h or 90d".to_owned()),
    }
}

/// Returns whether text is a number as JSON or SQLite writes one. Codes such as `007` and `1e3` are
/// not.
pub(crate) fn is_number(text: &str) -> bool {
    let are_digits = |it: &str| !it.is_empty() && it.bytes().all(|byte| byte.is_ascii_digit());
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let (whole, rest) = unsigned.split_once('.').unwrap_or((unsigned, "0"));
    let (fraction, exponent) = rest.split_once('e').unwrap_or((rest, "+0"));
    let exponent = exponent.strip_prefix(['+', '-']).filter(|digits| digits.len() <= 3);
    [whole, fraction].into_iter().all(are_digits)
        && exponent.is_some_and(are_digits)
        && (whole == "0" || !whole.starts_with('0'))
}

/// A parser of server-sent events.
#[derive(Default)]
pub(crate) struct EventParser {
    line: Vec<u8>,
    data: String,
    next_id: Option<String>,
    /// The id of the last complete event.
    pub(crate) id: Option<String>,
}

impl EventParser {
    /// Returns the data of each event that these bytes complete.
    pub(crate) fn push(&mut self, bytes: &[u8]) -> Result<Vec<String>, &'static str> {
        let mut events = Vec::new();
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(piece);
            if self.line.len() + self.data.len() > MAX_EVENT_BYTES {
                return Err("an event is larger than 1 MiB");
            }
            if !piece.ends_with(b"\n") {
                continue;
            }
            let line = std::mem::take(&mut self.line);
            match String::from_utf8_lossy(&line).split_once(':') {
                Some(("data", data)) => self.data += data,
                Some(("id", id)) => self.next_id = Some(id.trim().to_owned()),
                None if line.trim_ascii().is_empty() => {
                    self.id.clone_from(&self.next_id);
                    events.extend(Some(std::mem::take(&mut self.data)).filter(|it| !it.is_empty()));
                }
                _ => {}
            }
        }
        Ok(events)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_normalized() {
        for (at, tls, expected) in [
            ("localhost:9000", false, "http://localhost:9000"),
            ("localhost:9000", true, "https://localhost:9000"),
            ("[::1]:9000", false, "http://[::1]:9000"),
            ("shop.example:9000", false, "https://shop.example:9000"),
            ("http://shop.example:9000", false, "http://shop.example:9000"),
            ("HTTP://[::1]:9000/", false, "http://[::1]:9000"),
            ("https://localhost/admin/api/v1/", false, "https://localhost/admin"),
        ] {
            assert_eq!(base_url(at, tls).as_deref(), Ok(expected));
        }
        for at in ["ftp://a", "http://", ":9000", "a:99999", "a:b", "u:p@a", "a/?b", "a b"] {
            assert!(base_url(at, false).is_err(), "{at}");
        }
        assert!(base_url("http://localhost:9000", true).is_err());
    }

    #[test]
    fn times_need_an_offset() {
        for text in ["1970-01-02", "1970-01-02t00:00:00z", "1970-01-02 01:30:00+01:30"] {
            assert_eq!(parse_time(text), Ok(86_400_000), "{text}");
        }
        assert_eq!(parse_time("1h").unwrap() - parse_time("1day 1h").unwrap(), 86_400_000);
        assert_eq!(parse_time("1970-01-01T23:00:00.25-01:00"), Ok(86_400_250));
        assert!(parse_time("18446744073709551615s 1000ms").is_err());
        for text in ["", "1970-01-02T00:00:00", "1970-13-01", "1740830400", "ééééééé", "now"]
        {
            assert!(parse_time(text).is_err(), "{text}");
        }
    }

    #[test]
    fn events_survive_any_chunking() {
        let stream =
            ": hi\nid: 0\n\nid: 1\r\ndata: \"é:\"\r\n\r\ndata: [1,\ndata: 2]\n\nid: 2\ndata: 3";
        for size in 1..stream.len() {
            let mut parser = EventParser::default();
            let events = stream.as_bytes().chunks(size).flat_map(|it| parser.push(it).unwrap());
            let events: Vec<_> = events.map(|event| event.trim().to_owned()).collect();
            assert_eq!(events, ["\"é:\"", "[1,\n 2]"]);
            assert_eq!(parser.id.as_deref(), Some("1"));
        }
    }
}
