//! Splitting libpq's two formats of connection strings into parameters.

use crate::error::ConfigError;

/// The size of the longest connection string.
pub(crate) const MAX_BYTES: usize = 16 << 10;

/// Names and values, in their order. A password need not be UTF-8.
pub(crate) type Parameters = Vec<(String, Vec<u8>)>;

/// Returns the parameters from before a URL's `?`, and all others.
pub(crate) fn split(
    text: &str,
    is_known: impl Fn(&str) -> bool,
) -> Result<(Parameters, Parameters), ConfigError> {
    if text.len() > MAX_BYTES {
        return Err(ConfigError::address(format!("it is longer than {MAX_BYTES} bytes")));
    }
    let parts = match text.strip_prefix("postgres://").or(text.strip_prefix("postgresql://")) {
        Some(url) => split_url(url, is_known),
        None => split_pairs(text).filter(|it| !it.is_empty()).map(|pairs| (Vec::new(), pairs)),
    };
    let has_no_nul = |(base, rest): &(Parameters, Parameters)| {
        base.iter().chain(rest).all(|(_, value)| !value.contains(&0))
    };
    parts.filter(has_no_nul).ok_or_else(|| {
        ConfigError::address(
            "expected postgres://USER:PASSWORD@HOST:PORT/DATABASE with special characters \
             percent-encoded, or pairs such as host=HOST user=USER",
        )
    })
}

fn split_url(url: &str, is_known: impl Fn(&str) -> bool) -> Option<(Parameters, Parameters)> {
    let (credentials, rest) = split_credentials(url, is_known);
    let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (servers, database) = rest.split_once('/').unwrap_or((rest, ""));
    let servers: Option<Vec<_>> = servers.split(',').map(split_server).collect();
    let (hosts, ports): (Vec<_>, Vec<_>) = servers?.into_iter().unzip();
    let hosts = hosts.join(",");
    let ports = ports.join(",");
    let base = [
        ("user", user),
        ("password", password),
        ("host", &*hosts),
        ("port", &*ports),
        ("dbname", database),
    ];
    let parameter = |pair: &str| {
        let (name, value) = pair.split_once('=')?;
        Some((String::from_utf8(decode(name)).ok()?, decode(value)))
    };
    let query: Option<_> = query.split('&').filter(|it| !it.is_empty()).map(parameter).collect();
    Some((base.map(|(name, value)| (name.to_owned(), decode(value))).into(), query?))
}

/// Splits at the first `@`, unless that is in the path or the query. Unlike in libpq, a password
/// may contain an unencoded `/`.
fn split_credentials(url: &str, is_known: impl Fn(&str) -> bool) -> (&str, &str) {
    let Some((before, after)) = url.split_once('@') else { return ("", url) };
    let parameter = before.split_once('?').and_then(|(_, query)| query.split_once('='));
    let is_in_query = parameter.is_some_and(|(name, _)| is_known(name));
    let has_later_path = after.split('?').next().is_some_and(|it| it.contains('/'));
    let is_in_path = before.split_once('/').is_some_and(|(servers, _)| {
        let port = servers.rsplit_once(':').filter(|_| !servers.ends_with(']'));
        port.is_none_or(|(_, port)| port.parse::<u16>().is_ok() && !has_later_path)
    });
    if is_in_query || is_in_path { ("", url) } else { (before, after) }
}

/// Splits `host:port` or `[address]:port`. Either part may be empty.
fn split_server(server: &str) -> Option<(&str, &str)> {
    match server.strip_prefix('[') {
        None => Some(server.split_once(':').unwrap_or((server, ""))),
        Some(rest) => match rest.split_once(']')? {
            ("", _) => None,
            (host, "") => Some((host, "")),
            (host, port) => Some((host, port.strip_prefix(':')?)),
        },
    }
}

/// Decodes `%XX`. Any other `%` stands for itself, and so does `+`.
fn decode(text: &str) -> Vec<u8> {
    percent_encoding::percent_decode_str(text).collect()
}

/// Splits `name=value name='quoted value'`, in which a backslash escapes the next character.
fn split_pairs(text: &str) -> Option<Parameters> {
    let mut pairs = Vec::new();
    let mut rest = text.trim();
    while !rest.is_empty() {
        let (name, after) = rest.split_once('=')?;
        let name = name.trim_end();
        let after = after.trim_start();
        if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphabetic() || c == '_') {
            return None;
        }
        let is_quoted = after.starts_with('\'');
        let mut chars = after[usize::from(is_quoted)..].chars();
        let mut value = String::new();
        loop {
            match chars.next() {
                None if is_quoted => return None,
                None => break,
                Some('\'') if is_quoted => break,
                Some(c) if c.is_whitespace() && !is_quoted => break,
                Some('\\') => value.extend(chars.next()),
                Some(c) => value.push(c),
            }
        }
        pairs.push((name.to_owned(), value.into_bytes()));
        rest = chars.as_str().trim_start();
    }
    Some(pairs)
}
