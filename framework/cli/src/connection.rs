//! The global flags that say where the admin API is, and how to authenticate to it.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use duractor_admin::http::ClientTls;

use crate::{
    failure::{Exit, Failure, Result},
    parse::{base_url, parse_duration},
};

const TOKEN_VARIABLE: &str = "DURACTOR_ADMIN_TOKEN";

#[derive(Args)]
#[command(next_help_heading = "Connection")]
pub(crate) struct Connection {
    /// The admin address of any node, such as http://127.0.0.1:9000
    #[allow(rustdoc::bare_urls, reason = "this is help text")]
    #[arg(long, global = true, value_name = "URL", env = "DURACTOR_AT", hide_env_values = true)]
    at: Option<String>,
    /// Read the bearer token from this file instead of DURACTOR_ADMIN_TOKEN
    #[arg(long, global = true, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Trust this CA certificate instead of the system's
    #[arg(long, global = true, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Authenticate with this client certificate
    #[arg(long, global = true, value_name = "FILE")]
    cert: Option<PathBuf>,
    /// The private key of --cert
    #[arg(long, global = true, value_name = "FILE")]
    key: Option<String>,
    /// How long to wait for each response [default: 20s for reads, 2m for changes]
    #[arg(long, global = true, value_name = "DURATION", value_parser = parse_duration)]
    pub(crate) timeout: Option<Duration>,
}

impl Connection {
    /// Returns the URL to which the routes' paths are appended.
    pub(crate) fn base_url(&self) -> Result<String> {
        let at = self.at.as_deref().map(str::trim).filter(|at| !at.is_empty());
        let missing = "no address: pass --at URL or set DURACTOR_AT to the admin address \
                       (admin.listen) of any node, such as http://127.0.0.1:9000";
        let at = at.ok_or_else(|| Exit::Usage.because(missing))?;
        // The address is not repeated, because it may contain a password.
        base_url(at, self.ca.is_some() || self.cert.is_some())
            .map_err(|why| Exit::Usage.because(format!("invalid --at or DURACTOR_AT: {why}")))
    }

    pub(crate) fn tls(&self) -> Result<ClientTls> {
        if self.cert.is_some() != self.key.is_some() {
            return Err(Exit::Usage.because("--cert and --key must be given together"));
        }
        let identity = self.cert.clone().zip(self.key.as_ref().map(PathBuf::from));
        Ok(ClientTls { ca: self.ca.clone(), identity })
    }

    pub(crate) fn has_certificate(&self) -> bool {
        self.cert.is_some()
    }

    /// Takes `--key` for a command in which it names an entity, unless it belongs to `--cert`.
    pub(crate) fn take_entity_key(&mut self) -> Option<String> {
        if self.has_certificate() { None } else { self.key.take() }
    }

    /// Returns the token. An explicit certificate takes precedence over the environment.
    pub(crate) fn token(&self) -> Result<Option<String>> {
        let (text, source) = match (&self.token_file, &self.cert) {
            (Some(path), _) => (read_token(path)?, "--token-file"),
            (None, Some(_)) => return Ok(None),
            (None, None) => {
                let text = std::env::var_os(TOKEN_VARIABLE).unwrap_or_default();
                (text.to_string_lossy().into_owned(), TOKEN_VARIABLE)
            }
        };
        match text.trim_start_matches('\u{feff}').trim() {
            "" if self.token_file.is_none() => Ok(None),
            token if !token.is_empty() && token.bytes().all(|it| it.is_ascii_graphic()) => {
                Ok(Some(token.to_owned()))
            }
            _ => Err(Exit::Usage.because(format!(
                "{source} must contain one token of printable ASCII characters, without spaces"
            ))),
        }
    }
}

fn read_token(path: &Path) -> Result<String> {
    // The path is not repeated, because it may be the token itself.
    std::fs::read_to_string(path).map_err(|error| Failure::file(Path::new("--token-file"), error))
}
