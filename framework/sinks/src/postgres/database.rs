//! The address of a database, and the options of its sinks.

use std::{fmt, time::Duration};

use deadpool_postgres::Manager;
use duractor_postgres_connect::{self as connect, Endpoint};
use tokio_postgres::{Client, Config};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::ConfigError;

/// A PostgreSQL database, from which [sinks](Self::sink) are created.
#[derive(Clone)]
pub struct Postgres {
    endpoint: Endpoint,
    pub(super) timeout: Duration,
    pub(super) connections: usize,
}

impl Postgres {
    /// Parses a libpq URL or connection string, and reads the certificates that it names. It does
    /// not connect, so a node can start while the database is down.
    ///
    /// `PGPASSWORD`, `PGPASSFILE`, `PGSSLMODE`, `PGSSLROOTCERT`, `PGSSLCERT` and `PGSSLKEY` supply
    /// parameters that the string omits. Each new connection reads the password file again.
    ///
    /// # Errors
    ///
    /// - [`ConfigError::Address`] if the string is malformed or has an unsupported parameter.
    /// - [`ConfigError::Tls`] if a certificate or key is missing or unreadable.
    pub fn new(address: &str) -> Result<Self, ConfigError> {
        let endpoint = Endpoint::parse(address).map_err(|error| match error {
            connect::ConfigError::Address(reason) => ConfigError::address(reason),
            connect::ConfigError::Tls(reason) => ConfigError::tls(reason),
        })?;
        Ok(Self { endpoint, timeout: Duration::from_secs(30), connections: 4 })
    }

    /// Sets the time limit of one batch, which the server enforces too. A batch that exceeds it is
    /// rolled back and retried. Defaults to 30 seconds, and is limited to between 1 ms and a day.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        let timeout = timeout.clamp(Duration::from_millis(1), Duration::from_secs(86_400));
        Self { timeout, ..self }
    }

    /// Sets how many connections each sink may open, which is at least 1. Defaults to 4.
    #[must_use]
    pub fn max_connections(self, connections: usize) -> Self {
        Self { connections: connections.max(1), ..self }
    }

    /// Opens a connection for your own queries. It does not reconnect.
    ///
    /// # Errors
    ///
    /// Fails if the server is unreachable or refuses the connection.
    pub async fn connect(&self) -> Result<Client, tokio_postgres::Error> {
        let (client, connection) = self.endpoint.connect().await?;
        // The client's calls report a failure of the connection.
        tokio::spawn(connection);
        Ok(client)
    }

    /// Connects only to a server that accepts writes, like `target_session_attrs=read-write`.
    #[must_use]
    pub fn primary(self) -> Self {
        Self { endpoint: self.endpoint.primary(), ..self }
    }

    #[doc(hidden)]
    #[must_use]
    pub fn parts(&self) -> (&Config, MakeRustlsConnect) {
        self.endpoint.parts()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn manager(&self) -> Manager {
        self.endpoint.manager()
    }
}

impl fmt::Debug for Postgres {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Postgres")
            .field("timeout", &self.timeout)
            .field("max_connections", &self.connections)
            .finish_non_exhaustive()
    }
}
