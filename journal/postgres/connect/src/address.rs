//! Connection strings in libpq's two formats.
//!
//! tokio-postgres parses most parameters, but not those for certificates. Its errors can also quote
//! any part of a malformed string, including the password, so they are not passed on.

use std::{error::Error, time::Duration};

use tokio_postgres::{
    Config,
    config::{Host, SslMode},
};
use url::form_urlencoded;

use crate::{
    error::ConfigError,
    tls::{Mode, TlsOptions},
};

/// The default of `connect_timeout`, which applies to each host.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The default of `keepalives_idle`.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// Parses a connection string. `variable` looks up an environment variable.
pub(crate) fn parse(
    text: &str,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<(Config, TlsOptions), ConfigError> {
    let is_url = ["postgres://", "postgresql://"].iter().any(|scheme| text.starts_with(scheme));
    let (mut rest, parameters) = match is_url {
        true => split_url(text),
        false => (String::new(), split_pairs(text).ok_or_else(malformed)?),
    };
    let mut mode = variable("PGSSLMODE");
    let mut root = variable("PGSSLROOTCERT");
    let mut certificate = variable("PGSSLCERT");
    let mut key = variable("PGSSLKEY");
    for (number, (name, value)) in (1..).zip(parameters) {
        match name.as_str() {
            "sslmode" => mode = Some(value),
            "sslrootcert" => root = Some(value),
            "sslcert" => certificate = Some(value),
            "sslkey" => key = Some(value),
            _ => {
                let pair = format!("{name}='{}' ", value.replace('\\', r"\\").replace('\'', r"\'"));
                pair.parse::<Config>().map_err(|error| bad_parameter(number, &error))?;
                rest += &if is_url { format!("{name}={}&", encode(&value)) } else { pair };
            }
        }
    }
    let mut config: Config = rest.parse().map_err(|_| malformed())?;
    if config.get_hosts().is_empty() && config.get_hostaddrs().is_empty() {
        return Err(ConfigError::address("it names no host"));
    }
    if let (None, Some(password)) = (config.get_password(), variable("PGPASSWORD")) {
        config.password(password);
    }
    set_defaults(&mut config);

    let mode = match mode {
        Some(mode) => Mode::parse(&mode)?,
        None if root.as_deref() == Some("system") => Mode::VerifyFull,
        None => Mode::Prefer,
    };
    let is_tcp = |host: &Host| matches!(host, Host::Tcp(_));
    let is_local = config.get_hostaddrs().is_empty() && !config.get_hosts().iter().any(is_tcp);
    config.ssl_mode(match mode {
        // As in libpq, a Unix socket never uses TLS.
        _ if is_local => SslMode::Disable,
        Mode::Disable => SslMode::Disable,
        Mode::Prefer => SslMode::Prefer,
        Mode::Require | Mode::VerifyCa | Mode::VerifyFull => SslMode::Require,
    });
    Ok((config, TlsOptions { mode, root, certificate, key, home: variable("HOME") }))
}

fn set_defaults(config: &mut Config) {
    if config.get_application_name().is_none() {
        config.application_name("duractor");
    }
    if config.get_connect_timeout().is_none() {
        config.connect_timeout(CONNECT_TIMEOUT);
    }
    if config.get_keepalives_idle() == Config::new().get_keepalives_idle() {
        config.keepalives_idle(KEEPALIVE);
    }
}

fn malformed() -> ConfigError {
    ConfigError::address(
        "expected postgres://USER:PASSWORD@HOST:PORT/DATABASE with special characters \
         percent-encoded, or pairs such as host=HOST user=USER",
    )
}

fn bad_parameter(number: usize, error: &tokio_postgres::Error) -> ConfigError {
    // This message names only a known parameter. An unknown name may be part of a password.
    let cause = error.source().map(ToString::to_string);
    let cause = cause.filter(|cause| cause.starts_with("invalid value for option"));
    ConfigError::address(cause.unwrap_or_else(|| format!("parameter {number} is not supported")))
}

/// Returns a URL up to and including its `?`, and its decoded parameters.
fn split_url(url: &str) -> (String, Vec<(String, String)>) {
    // A password may contain `?`.
    let host = url.find('@').unwrap_or(0);
    let (base, query) = url.split_at(url[host..].find('?').map_or(url.len(), |at| host + at));
    // Unlike in a form, `+` is not a space.
    let query = query.trim_start_matches('?').replace('+', "%2B");
    (format!("{base}?"), form_urlencoded::parse(query.as_bytes()).into_owned().collect())
}

fn encode(value: &str) -> String {
    form_urlencoded::byte_serialize(value.as_bytes()).collect::<String>().replace('+', "%20")
}

/// Splits `name=value name='quoted value'`, in which a backslash escapes the next character.
fn split_pairs(text: &str) -> Option<Vec<(String, String)>> {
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
                Some('\\') => value.push(chars.next()?),
                Some(c) => value.push(c),
            }
        }
        pairs.push((name.to_owned(), value));
        rest = chars.as_str().trim_start();
    }
    Some(pairs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_formats_give_the_same_settings() {
        for text in [
            "postgres://ann:a%20'?+b@db:6000/shop?sslmode=verify-ca&sslrootcert=/a%20b+c&options=-c%20x%3D1",
            r"host=db port = 6000 user=ann password='a \'?+b' dbname=shop sslmode=verify-ca sslrootcert=/a\ b+c options='-c x=1'",
        ] {
            let (config, tls) = parse(text, |_| None).unwrap();
            assert_eq!(config.get_password(), Some(&b"a '?+b"[..]));
            assert_eq!((config.get_ports(), config.get_dbname()), (&[6000][..], Some("shop")));
            assert_eq!(config.get_options(), Some("-c x=1"));
            assert_eq!(config.get_ssl_mode(), SslMode::Require);
            assert_eq!((tls.mode, tls.root.as_deref()), (Mode::VerifyCa, Some("/a b+c")));
        }
    }

    #[test]
    fn the_string_overrides_the_environment() {
        let variable = |name: &str| match name {
            "PGPASSWORD" => Some("outer".to_owned()),
            "PGSSLMODE" => Some("require".to_owned()),
            _ => None,
        };
        let (config, tls) = parse("postgres://ann@db", variable).unwrap();
        assert_eq!((config.get_password(), tls.mode), (Some(&b"outer"[..]), Mode::Require));
        let (config, tls) = parse("postgres://ann:inner@db?sslmode=disable", variable).unwrap();
        assert_eq!((config.get_password(), tls.mode), (Some(&b"inner"[..]), Mode::Disable));
    }

    #[test]
    fn errors_do_not_quote_the_string() {
        for text in [
            "",
            "mysql://ann:secret@db/shop?a=b",
            "postgres://ann:secret@db:port/shop",
            "postgres://ann:secret/shop",
            "postgres://ann@db?password=a&secret=b",
            "postgres://ann@db?sslmode=secret",
            "host=db password=my secret=x",
            "host=db password='secret",
            "host=db port=secret",
        ] {
            let error = parse(text, |_| None).err().unwrap();
            assert!(!format!("{error} {error:?}").contains("secret"), "{error}");
        }
    }
}
