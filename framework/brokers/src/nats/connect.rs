//! Converting the configuration into a connection.

use async_nats::{ConnectErrorKind, ConnectOptions, ServerAddr};
use duractor::{broker::BrokerError, config::NatsSection};
use percent_encoding::percent_decode_str;
use url::Url;

use super::connection::{Connection, TIMEOUT, Violations};
use crate::settings::SettingError;

pub(super) type Adjust = Box<dyn Fn(ConnectOptions) -> ConnectOptions + Send + Sync>;

pub(super) struct Connector {
    /// The servers without their credentials, because the client logs them.
    servers: Vec<ServerAddr>,
    section: NatsSection,
    /// The user name and the password. Either of them alone is a token.
    login: [String; 2],
    adjust: Adjust,
}

impl Connector {
    pub(super) fn new(section: &NatsSection, adjust: Adjust) -> Result<Self, SettingError> {
        let invalid = || SettingError::new("nats.url", "expected URLs such as nats://HOST:4222");
        let mut login = [section.username.clone(), section.password.expose().to_owned()];
        let mut servers = Vec::new();
        for text in section.url.expose().split(',').map(str::trim) {
            let scheme = if text.contains("://") { "" } else { "nats://" };
            let mut url = Url::parse(&format!("{scheme}{text}")).map_err(|_| invalid())?;
            // A password with a slash would otherwise be taken for the address, and be shown.
            if url.host_str().is_none_or(str::is_empty)
                || url[url::Position::BeforePath..].len() > 1
            {
                return Err(invalid());
            }
            if login.iter().all(String::is_empty) {
                let parts = [url.username(), url.password().unwrap_or_default()];
                login = parts.map(|it| percent_decode_str(it).decode_utf8_lossy().into_owned());
            }
            url.set_username("").and(url.set_password(None)).map_err(|()| invalid())?;
            servers.push(ServerAddr::from_url(url).map_err(|_| invalid())?);
        }
        let connector = Self { servers, section: section.clone(), login, adjust };
        connector.options(ConnectOptions::new()).map(|_| connector)
    }

    /// Reads the files again, so that they can be renewed.
    fn options(&self, options: ConnectOptions) -> Result<ConnectOptions, SettingError> {
        let NatsSection { ca, cert, key, credentials_file, .. } = &self.section;
        let options = options.name("duractor").connection_timeout(TIMEOUT);
        let mut options = match self.login.clone() {
            [user, password] if user.is_empty() && password.is_empty() => options,
            [user, password] if user.is_empty() || password.is_empty() => {
                options.token(user + &password)
            }
            [user, password] => options.user_and_password(user, password),
        };
        if SettingError::read("nats.ca", ca)?.is_some() {
            options = options.add_root_certificates(ca.clone()).require_tls(true);
        }
        options =
            match (SettingError::read("nats.cert", cert)?, SettingError::read("nats.key", key)?) {
                (None, None) => options,
                (Some(_), Some(_)) => {
                    options.add_client_certificate(cert.clone(), key.clone()).require_tls(true)
                }
                _ => {
                    return Err(SettingError::new(
                        "nats.cert",
                        "set both it and nats.key, or neither",
                    ));
                }
            };
        let name = "nats.credentials_file";
        let invalid =
            |_| SettingError::new(name, "it has neither a JWT with a seed nor only a seed");
        options = match SettingError::read(name, credentials_file)?.as_deref().map(str::trim) {
            None => options,
            Some(seed) if seed.starts_with("SU") && !seed.contains('\n') => {
                options.nkey(seed.to_owned())
            }
            Some(text) => options.credentials(&format!("{text}\n")).map_err(invalid)?,
        };
        Ok((self.adjust)(options))
    }

    pub(super) async fn connect(&self) -> Result<Connection, BrokerError> {
        let (violations, options) = Violations::observe(ConnectOptions::new());
        let options =
            self.options(options).map_err(|error| BrokerError::Unavailable(error.to_string()))?;
        let client = options.connect(&self.servers[..]).await.map_err(|error| {
            let servers = self.servers.iter().map(|it| format!("{}:{}", it.host(), it.port()));
            let text = format!("{}: {error}", servers.collect::<Vec<_>>().join(", "));
            match error.kind() {
                ConnectErrorKind::Authentication | ConnectErrorKind::AuthorizationViolation => {
                    BrokerError::Denied(text)
                }
                _ => BrokerError::Unavailable(text),
            }
        })?;
        Ok(Connection::new(client, &self.section.domain, violations))
    }
}
