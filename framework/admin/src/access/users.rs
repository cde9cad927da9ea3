//! The users of the admin API, from `admin.token` and `admin.users_file`.

use std::collections::{BTreeMap, BTreeSet};

use axum::http::{header::AUTHORIZATION, request::Parts};
use duractor::{config::AdminSection, tenant::Tenant};
use serde::Deserialize;

use crate::{
    api::{ErrorCode::Unauthenticated, Role, User},
    audit::sha256_hex,
    error::{AdminError, ApiError},
    http::tls::ClientName,
};

/// The name of the user who has `admin.token`.
const ROOT: &str = "admin-token";
const MAX_FILE_BYTES: u64 = 1 << 20;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default, alias = "users")]
    user: Vec<Entry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    name: String,
    role: String,
    #[serde(default)]
    payloads: bool,
    #[serde(default)]
    send: bool,
    token: Option<toml::Value>,
    token_sha256: Option<String>,
    certificate: Option<String>,
    tenant: Option<String>,
}

/// What identifies a user.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Credential {
    /// The SHA-256 hash of a token. Comparing hashes leaks nothing about tokens through timing.
    Token(String),
    /// The common name in a client certificate.
    Certificate(String),
}

impl Credential {
    fn token(token: &str) -> Result<Self, &'static str> {
        let token = token.trim();
        match !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic()) {
            true => Ok(Self::Token(sha256_hex(token.as_bytes()))),
            false => Err("a token must consist of printable ASCII characters, without spaces"),
        }
    }
}

/// The users, by credential.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Users(BTreeMap<Credential, User>);

impl Users {
    pub(crate) fn load(settings: &AdminSection) -> Result<Self, AdminError> {
        let mut users = Self::default();
        if !settings.token.is_empty() {
            let credential = Credential::token(settings.token.expose())
                .map_err(|why| AdminError::Setting { key: "admin.token", reason: why.into() })?;
            let (name, role) = (ROOT.into(), Role::Admin);
            let root = User { name, role, payloads: true, send: true, tenant: None };
            users.0.insert(credential, root);
        }
        let path = &settings.users_file;
        if !path.as_os_str().is_empty() {
            let read = || match std::fs::metadata(path)?.len() {
                ..=MAX_FILE_BYTES => std::fs::read_to_string(path),
                _ => Err(std::io::Error::other("the file is larger than 1 MiB")),
            };
            let text = read().map_err(|error| AdminError::file(path, error))?;
            users.add_file(&text).map_err(|reason| AdminError::file(path, reason))?;
        }
        Ok(users)
    }

    pub(crate) fn add_file(&mut self, text: &str) -> Result<(), String> {
        // The parser's own message quotes the line, which may contain a token.
        let file: File = toml::from_str(text).map_err(|error| {
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            format!("line {}: {}", before.matches('\n').count() + 1, error.message())
        })?;
        let mut names = BTreeSet::from([ROOT.to_owned()]);
        for entry in file.user {
            let name = entry.name.trim().to_owned();
            let added = match names.insert(name.clone()) {
                true => self.add(&name, entry),
                false => Err("the name is already used".into()),
            };
            added.map_err(|reason| format!("user {name:?}: {reason}"))?;
        }
        Ok(())
    }

    fn add(&mut self, name: &str, entry: Entry) -> Result<(), String> {
        if !(1..=128).contains(&name.len()) || name.contains(char::is_control) {
            return Err("a name must have 1 to 128 bytes and no control characters".into());
        }
        let is_named = |role: &Role| role.to_string().eq_ignore_ascii_case(entry.role.trim());
        let role = [Role::Viewer, Role::Operator, Role::Admin].into_iter().find(is_named);
        let role = role.ok_or("the role must be viewer, operator or admin")?;
        let mut credentials = Vec::new();
        if let Some(token) = &entry.token {
            credentials.push(Credential::token(token.as_str().ok_or("the token needs quotes")?)?);
        }
        if let Some(hash) = entry.token_sha256.as_deref().map(str::trim) {
            if hash.len() != 64 || !hash.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                return Err("token_sha256 must be 64 hexadecimal digits".into());
            }
            credentials.push(Credential::Token(hash.to_ascii_lowercase()));
        }
        credentials.extend(entry.certificate.map(|it| Credential::Certificate(it.trim().into())));
        if credentials.is_empty() {
            return Err("set token, token_sha256 or certificate".into());
        }
        let tenant = entry.tenant.map(|name| name.trim().parse::<Tenant>()).transpose();
        let tenant = tenant.map_err(|error| error.to_string())?;
        let Entry { payloads, send, .. } = entry;
        let user = User { name: name.to_owned(), role, payloads, send, tenant };
        for credential in credentials {
            match self.0.insert(credential, user.clone()) {
                Some(other) if other != user => {
                    return Err(format!("{:?} has the same token or certificate", other.name));
                }
                _ => {}
            }
        }
        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Identifies the sender of a request by its token or, if it has none, by its certificate.
    pub(crate) fn authenticate(&self, request: &Parts) -> Result<User, ApiError> {
        if self.is_empty() {
            let why = "this node has no users: set DURACTOR_ADMIN_TOKEN or admin.users_file";
            return Err(Unauthenticated.because(why));
        }
        let certificate = request.extensions.get::<ClientName>().and_then(|name| name.0.clone());
        let (credential, unknown) = match (request.headers.get(AUTHORIZATION), certificate) {
            (Some(header), _) => {
                let header = header.to_str().ok().and_then(|text| text.split_once(' '));
                let token = header.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
                (token.and_then(|it| Credential::token(it.1).ok()), "the bearer token is not valid")
            }
            (None, Some(name)) => {
                (Some(Credential::Certificate(name)), "no user has the certificate's common name")
            }
            (None, None) => (None, "send `Authorization: Bearer TOKEN` or a client certificate"),
        };
        let user = credential.and_then(|credential| self.0.get(&credential));
        user.cloned().ok_or_else(|| Unauthenticated.because(unknown))
    }
}
