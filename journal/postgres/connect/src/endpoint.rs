//! The settings with which to connect to a database.

use std::env;

use deadpool_postgres::Manager;
use tokio_postgres::{Config, config::TargetSessionAttrs};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::{address, error::ConfigError};

/// The hosts, credentials and TLS settings of a database.
#[derive(Clone)]
pub struct Endpoint {
    config: Config,
    tls: MakeRustlsConnect,
}

impl Endpoint {
    /// Parses a libpq URL or connection string, and reads the certificates that it names. It does
    /// not connect.
    ///
    /// `PGPASSWORD`, `PGSSLMODE`, `PGSSLROOTCERT`, `PGSSLCERT` and `PGSSLKEY` supply parameters
    /// that the string omits.
    ///
    /// # Errors
    ///
    /// - [`ConfigError::Address`] if the string is malformed or has an unsupported parameter.
    /// - [`ConfigError::Tls`] if a certificate or key is missing or unreadable.
    pub fn parse(address: &str) -> Result<Self, ConfigError> {
        let variable = |name: &str| env::var(name).ok().filter(|value| !value.is_empty());
        let (config, tls) = address::parse(address, variable)?;
        Ok(Self { config, tls: tls.connector()? })
    }

    /// Connects only to a server that accepts writes, like `target_session_attrs=read-write`.
    #[must_use]
    pub fn primary(mut self) -> Self {
        self.config.target_session_attrs(TargetSessionAttrs::ReadWrite);
        self
    }

    /// Returns the settings and the TLS connector with which to open one connection.
    #[must_use]
    pub fn parts(&self) -> (&Config, MakeRustlsConnect) {
        (&self.config, self.tls.clone())
    }

    /// Returns a manager for a connection pool.
    #[must_use]
    pub fn manager(&self) -> Manager {
        Manager::new(self.config.clone(), self.tls.clone())
    }
}
