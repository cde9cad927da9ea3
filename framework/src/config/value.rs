//! Conversion of a value, as it was written, to the type of its key.

use std::net::Ipv6Addr;

use serde_json::Value;

use super::{
    keys::{Allowed, Key},
    kind::Kind,
    quantity::Unit,
    tenants::TenantLimit,
    version::Version,
};
use crate::net::link::FIRST_CLIENT;

/// A value as it was written.
#[derive(Clone)]
pub(super) enum Raw {
    Text(String),
    Integer(i64),
    /// A float or a Boolean. The parser does not keep its spelling.
    Unquoted(String),
    List(Vec<Raw>),
    Table,
}

impl Raw {
    /// Returns the value as text. The contents of a table are never shown.
    pub(super) fn text(&self) -> String {
        match self {
            Self::Text(text) | Self::Unquoted(text) => text.clone(),
            Self::Integer(number) => number.to_string(),
            Self::List(each) => each.iter().map(Self::text).collect::<Vec<_>>().join(","),
            Self::Table => "{..}".into(),
        }
    }

    /// Applies a function to the text in this value.
    pub(super) fn map_text(
        &self,
        map: &dyn Fn(&str) -> Result<String, String>,
    ) -> Result<Self, String> {
        match self {
            Self::Text(text) => map(text).map(Self::Text),
            Self::List(each) => {
                each.iter().map(|one| one.map_text(map)).collect::<Result<_, _>>().map(Self::List)
            }
            other => Ok(other.clone()),
        }
    }

    /// Returns a single value as text.
    pub(super) fn scalar(&self, key: &Key) -> Result<String, String> {
        let is_number = matches!(key.allowed, Allowed::Number(..) | Allowed::Switch);
        match self {
            Self::List(_) => Err("this is a list, not a single value".into()),
            Self::Table => Err("this is a table, not a value".into()),
            Self::Unquoted(_) if !is_number => Err("write it in quotes".into()),
            Self::Integer(_) if key.allowed == Allowed::Path => Err("write it in quotes".into()),
            other => Ok(other.text()),
        }
    }
}

/// Removes surrounding white space, and the quotes that `docker run --env-file` and some templates
/// leave in a value.
pub(super) fn unquote(text: &str) -> &str {
    let text = text.trim();
    let inside = |quote: char| {
        text.strip_prefix(quote)?.strip_suffix(quote).filter(|it| !it.contains(quote))
    };
    inside('"').or_else(|| inside('\'')).map_or(text, str::trim)
}

/// Returns the canonical form of a value, or the reason why it is not allowed.
pub(super) fn convert(key: &Key, raw: &Raw) -> Result<Value, String> {
    if key.is_list() {
        let elements: Vec<String> = match raw {
            Raw::List(each) => each.iter().map(|one| one.scalar(key)).collect::<Result<_, _>>()?,
            single => split(&single.scalar(key)?),
        };
        let convert = |one: &String| {
            element(key, unquote(one)).map_err(|cause| match elements.len() {
                1 => cause,
                _ => format!("in {one:?}, {cause}"),
            })
        };
        return elements.iter().map(convert).collect();
    }
    let text = raw.scalar(key)?;
    match key.kind() {
        Kind::Number(min, max) => Unit::of(key.name).parse_within(&text, min, max).map(Value::from),
        Kind::Switch => switch(&text).map(Value::from),
        _ if text.is_empty() && key.default.is_empty() => Ok(text.into()),
        _ if text.is_empty() => Err("the value is empty".into()),
        _ => element(key, &text).map(Value::from),
    }
}

/// Splits a list at commas and line ends. It may be in brackets, as in TOML or JSON.
fn split(text: &str) -> Vec<String> {
    let text = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    text.split([',', '\n']).map(str::trim).filter(|one| !one.is_empty()).map(Into::into).collect()
}

fn switch(text: &str) -> Result<bool, String> {
    match text.to_lowercase().as_str() {
        "true" | "1" | "yes" | "on" => Ok(true),
        "false" | "0" | "no" | "off" => Ok(false),
        _ => Err("1, 0, yes, no, on and off are also accepted".into()),
    }
}

/// Converts a text value, or one element of a list.
fn element(key: &Key, text: &str) -> Result<String, String> {
    if text.chars().any(char::is_control) {
        return Err("it contains a line break or another control character".into());
    }
    if key.is_list() && text.contains(',') {
        return Err("each element of an array needs its own quotes".into());
    }
    let checked = match key.kind() {
        Kind::Fingerprints => return fingerprint(text),
        Kind::SitePeers => {
            let peer: super::site::SitePeer = text.parse()?;
            if peer.url.contains('@') {
                return Err("put credentials in site.token, not in the URL".into());
            }
            return name(&peer.site).and_then(|()| url(&peer.url)).map(|()| peer.into());
        }
        Kind::TenantLimits => return text.parse::<TenantLimit>().map(String::from),
        _ if key.is_list() && text.contains([' ', ';']) => {
            Err("separate the elements with commas".into())
        }
        Kind::NodeNumbers => {
            let number = Unit::Count.parse_within(text, 1, u64::from(FIRST_CLIENT) - 1)?;
            return Ok(number.to_string());
        }
        Kind::Token if text.bytes().all(|byte| byte.is_ascii_graphic()) => Ok(()),
        Kind::Token => Err("it contains a space or a character outside ASCII".into()),
        Kind::Url => url(text),
        Kind::Compression if matches!(text, "auto" | "lz4" | "none") => Ok(()),
        Kind::Compression => Err("it is none of these".into()),
        Kind::Database => super::journal::url(text),
        Kind::Location => super::backup::location(text),
        Kind::Name | Kind::Names | Kind::Variable => name(text),
        Kind::DnsName if is_srv(text) => Ok(()),
        Kind::Address | Kind::Addresses | Kind::DnsName => address(key, text),
        Kind::Version => {
            let version = text.strip_prefix('v').unwrap_or(text);
            let cause = "it must have the form MAJOR.MINOR.PATCH";
            return version.parse::<Version>().map(|_| version.into()).map_err(|_| cause.into());
        }
        _ => Ok(()),
    };
    checked.map(|()| text.to_owned())
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-_.".contains(c)
}

fn name(text: &str) -> Result<(), String> {
    match text.chars().find(|c| !is_name_char(*c)) {
        Some(other) => Err(format!("it contains {other:?}")),
        None if (1..=64).contains(&text.len()) => Ok(()),
        None => Err(format!("it has {} characters", text.len())),
    }
}

/// Checks a `HOST:PORT`. An IPv6 address must be in brackets.
fn address(key: &Key, text: &str) -> Result<(), String> {
    let example = if key.split().0 == "admin" { 9400 } else { 7400 };
    if let Some((scheme, _)) = text.split_once("://") {
        return Err(format!("remove {scheme}:// and any path"));
    }
    if let Ok(port) = text.strip_prefix(':').unwrap_or(text).parse::<u16>() {
        return Err(match key.split().1 {
            "listen" => format!(
                "the host is missing: write 0.0.0.0:{port} for all interfaces, or \
                 127.0.0.1:{port} for this machine only"
            ),
            _ => format!("the host is missing, as in node1.example.org:{port}"),
        });
    }
    let Some((host, port)) = text.rsplit_once(':').filter(|_| !text.ends_with(']')) else {
        return Err(format!("the port is missing, as in {text}:{example}"));
    };
    match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(ip) if ip.parse::<Ipv6Addr>().is_ok() => {}
        Some(_) => return Err("the brackets do not contain an IPv6 address".into()),
        None if host.contains(',') => return Err("only one address is allowed".into()),
        None if host.contains(':') => {
            return Err(format!("an IPv6 address needs brackets, as in [::1]:{example}"));
        }
        None if host.is_empty() => return Err("the host is missing".into()),
        None if host == "*" => return Err("write 0.0.0.0 for all interfaces".into()),
        None => {
            if let Some(other) = host.chars().find(|c| !is_name_char(*c)) {
                return Err(format!("the host contains {other:?}"));
            }
        }
    }
    port.parse::<u16>().map(drop).map_err(|_| "the port must be a number up to 65535".into())
}

/// Returns whether `text` is the name of an SRV record.
fn is_srv(text: &str) -> bool {
    text.starts_with('_') && text.contains("._") && !text.contains(':')
}

/// Checks a URL. The cause quotes no part of it, because it is secret.
fn url(text: &str) -> Result<(), String> {
    let Some(rest) = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://")) else {
        return Err("it starts with neither http:// nor https://".into());
    };
    if rest.is_empty() || rest.starts_with(['/', ':', '?', '#']) {
        return Err("the host is missing".into());
    }
    if rest.contains("${") {
        return Err("a variable is expanded only if it is the whole value".into());
    }
    match rest.bytes().all(|byte| byte.is_ascii_graphic()) {
        true => Ok(()),
        false => Err("percent-encode its spaces and characters outside ASCII".into()),
    }
}

/// Converts plain hexadecimal digits, or `sha256 Fingerprint=AB:CD:..`, to lower-case digits.
fn fingerprint(text: &str) -> Result<String, String> {
    let text = text.to_lowercase();
    let digits = text.split_once("fingerprint=").map_or(text.as_str(), |(_, digits)| digits);
    let digits = digits.strip_prefix("sha256:").unwrap_or(digits).replace([':', ' '], "");
    let cause = match digits.chars().find(|c| !c.is_ascii_hexdigit()) {
        Some(other) => format!("it contains {other:?}"),
        None if digits.len() == 64 => return Ok(digits),
        None => format!("it has {} digits instead of 64", digits.len()),
    };
    Err(format!("{cause}; use `openssl x509 -noout -fingerprint -sha256 -in FILE`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_syntax_is_validated() {
        let key = Key::find("net.listen").expect("a key");
        for good in ["a:1", "10.0.0.1:7400", "[::1]:7400", "node-1.example.org:65535"] {
            assert_eq!(address(key, good), Ok(()));
        }
        for bad in ["", "a", "a:", ":1", "a:65536", "::1:7400", "[::g]:1", "a b:1", "http://a:1"] {
            assert!(address(key, bad).is_err(), "{bad}");
        }
        assert!(is_srv("_raft._tcp.example.org") && !is_srv("example.org"));
    }
}
