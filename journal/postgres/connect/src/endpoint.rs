//! Connecting to one of a database's hosts.

use std::{
    env,
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use deadpool_postgres::{Connect, Manager, ManagerConfig};
use futures_util::{
    FutureExt, StreamExt, TryFutureExt, future::BoxFuture, stream::FuturesUnordered,
};
use tokio::{net::lookup_host, task::JoinHandle, time::timeout};
use tokio_postgres::{
    AsyncMessage, Client, Config, Error, Socket,
    config::{LoadBalanceHosts, SslMode, TargetSessionAttrs},
    error::Severity,
    tls::MakeTlsConnect,
};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::{
    address::{self, Address, CONNECT_TIMEOUT, Server},
    error::ConfigError,
    passfile,
};

/// How long a host may take before the search for the primary tries the next one as well.
const STAGGER: Duration = Duration::from_millis(500);

type Connection =
    tokio_postgres::Connection<Socket, <MakeRustlsConnect as MakeTlsConnect<Socket>>::Stream>;

/// The hosts, credentials and TLS settings of a database.
#[derive(Clone)]
pub struct Endpoint {
    address: Arc<Address>,
    /// The settings with all hosts.
    config: Config,
    tls: MakeRustlsConnect,
    /// The host that last accepted writes.
    primary: Arc<AtomicUsize>,
    attempts: Arc<AtomicUsize>,
    cancelled_waits: Arc<AtomicU64>,
}

impl Endpoint {
    /// Parses a libpq URL or connection string, and reads the certificates that it names. It does
    /// not connect.
    ///
    /// `PGPASSWORD`, `PGPASSFILE`, `PGSSLMODE`, `PGSSLROOTCERT`, `PGSSLCERT` and `PGSSLKEY` supply
    /// parameters that the string omits. If it names no host, so do `PGHOST`, `PGPORT`, `PGUSER`
    /// and `PGDATABASE`.
    ///
    /// # Errors
    ///
    /// - [`ConfigError::Address`] if the string is malformed or has an unsupported parameter.
    /// - [`ConfigError::Tls`] if a certificate or key is missing or unreadable.
    pub fn parse(address: &str) -> Result<Self, ConfigError> {
        let variable = |name: &str| env::var(name).ok().filter(|value| !value.is_empty());
        let address = Arc::new(address::parse(address, variable)?);
        let mut config = address.config.clone();
        address.servers.iter().for_each(|server| server.add_to(&mut config));
        let tls = address.tls.connector()?;
        let (primary, attempts, cancelled_waits) = Default::default();
        Ok(Self { address, config, tls, primary, attempts, cancelled_waits })
    }

    /// Connects only to a server that accepts writes, like `target_session_attrs=read-write`.
    #[must_use]
    pub fn primary(mut self) -> Self {
        self.config.target_session_attrs(TargetSessionAttrs::ReadWrite);
        self
    }

    /// Returns the settings and the TLS connector. Unlike [`connect`](Self::connect), they neither
    /// use the password file nor pass a host that hangs.
    #[must_use]
    pub fn parts(&self) -> (&Config, MakeRustlsConnect) {
        (&self.config, self.tls.clone())
    }

    /// Returns a manager for a connection pool.
    ///
    /// If a commit's wait for a synchronous standby is cancelled, PostgreSQL only warns, and
    /// reports success. These connections close instead, so the outcome counts as unknown.
    #[must_use]
    pub fn manager(&self) -> Manager {
        Manager::from_connect(self.config.clone(), Pooled(self.clone()), ManagerConfig::default())
    }

    /// Returns how many pooled connections have closed because of a cancelled wait.
    #[must_use]
    pub fn cancelled_waits(&self) -> u64 {
        self.cancelled_waits.load(SeqCst)
    }

    /// Opens a connection. Each call reads the password file and the client's certificate again.
    ///
    /// # Errors
    ///
    /// Fails if no suitable host completes its handshake within `connect_timeout`.
    pub async fn connect(&self) -> Result<(Client, Connection), Error> {
        let target = self.config.get_target_session_attrs();
        if self.address.prefers_standby
            && target == TargetSessionAttrs::Any
            && let Ok(connected) = self.search(TargetSessionAttrs::ReadOnly).await
        {
            return Ok(connected);
        }
        self.search(target).await
    }

    async fn search(&self, target: TargetSessionAttrs) -> Result<(Client, Connection), Error> {
        let servers = &self.address.servers;
        let wants_primary = target == TargetSessionAttrs::ReadWrite;
        let first = match self.config.get_load_balance_hosts() {
            LoadBalanceHosts::Random => self.attempts.fetch_add(1, SeqCst),
            _ if wants_primary => self.primary.load(SeqCst),
            _ => 0,
        };
        // Any other search must respect the order of the hosts.
        let stagger = if wants_primary { STAGGER } else { self.limit() };
        let attempts = (0..servers.len()).map(|n| (first + n) % servers.len());
        let attempts =
            attempts.map(|n| self.resolve(&servers[n], target).map_ok(move |it| (n, it)).boxed());
        let (n, connected) = race(attempts.collect(), stagger).await?;
        if wants_primary {
            self.primary.store(n, SeqCst);
        }
        Ok(connected)
    }

    fn limit(&self) -> Duration {
        self.config.get_connect_timeout().copied().unwrap_or(CONNECT_TIMEOUT)
    }

    /// Tries all addresses of a host.
    async fn resolve(
        &self,
        server: &Server,
        target: TargetSessionAttrs,
    ) -> Result<(Client, Connection), Error> {
        let mut ips = Vec::new();
        if server.ip.is_none() && !server.is_socket() {
            let found = timeout(self.limit(), lookup_host((&*server.host, server.port))).await;
            ips.extend(
                found.map_err(|_| timed_out())?.into_iter().flatten().map(|it| Some(it.ip())),
            );
        }
        // tokio-postgres repeats a failed lookup, and reports its error.
        if ips.is_empty() {
            ips.push(server.ip);
        }
        let attempt = |ip| self.attempt(Server { ip, ..server.clone() }, target).boxed();
        race(ips.into_iter().map(attempt).collect(), STAGGER).await
    }

    async fn attempt(
        &self,
        server: Server,
        target: TargetSessionAttrs,
    ) -> Result<(Client, Connection), Error> {
        let Address { config, passfile, tls, .. } = &*self.address;
        let mut config = config.clone();
        server.add_to(config.target_session_attrs(target));
        if server.is_socket() {
            config.ssl_mode(SslMode::Disable);
        }
        let passfile = passfile.as_ref().filter(|_| config.get_password().is_none());
        if let Some(password) = passfile.and_then(|path| passfile::read(path, &server, &config)) {
            config.password(password);
        }
        // The files may be incomplete while they are being replaced.
        let renewed = tls.certificate.as_ref().and_then(|_| tls.connector().ok());
        let connect = config.connect(renewed.unwrap_or_else(|| self.tls.clone()));
        // The time limit of tokio-postgres covers only the TCP handshake.
        timeout(self.limit(), connect).await.map_err(|_| timed_out())?
    }
}

fn timed_out() -> Error {
    // The type has no other public constructor, and the pool's trait requires the type.
    Error::__private_api_timeout()
}

/// Starts each attempt when the previous one has failed or taken `stagger`. Returns the first
/// success, or else the last error. An error that a server has sent is preferred.
async fn race<T>(
    attempts: Vec<BoxFuture<'_, Result<T, Error>>>,
    stagger: Duration,
) -> Result<T, Error> {
    let mut waiting = attempts.into_iter();
    let mut running = FuturesUnordered::new();
    let mut error = timed_out();
    loop {
        running.extend(waiting.next());
        match timeout(stagger, running.next()).await {
            Ok(Some(Ok(connected))) => return Ok(connected),
            Ok(Some(Err(next))) if error.code().is_none() => error = next,
            Ok(None) => return Err(error),
            Ok(Some(Err(_))) | Err(_) => {}
        }
    }
}

struct Pooled(Endpoint);

impl Connect for Pooled {
    fn connect(&self, _: &Config) -> BoxFuture<'_, Result<(Client, JoinHandle<()>), Error>> {
        Box::pin(async {
            let (client, connection) = self.0.connect().await?;
            Ok((client, tokio::spawn(drive(connection, self.0.cancelled_waits.clone()))))
        })
    }
}

/// Runs a connection. The warning of a cancelled wait precedes the end of its statement's response,
/// which the client therefore never gets.
async fn drive(mut connection: Connection, cancelled_waits: Arc<AtomicU64>) {
    while let Some(message) = poll_fn(|context| connection.poll_message(context)).await {
        match message {
            // The warning has no SQLSTATE of its own, and its text is translated.
            Ok(AsyncMessage::Notice(notice))
                if notice.routine() == Some("SyncRepWaitForLSN")
                    && notice.parsed_severity() == Some(Severity::Warning) =>
            {
                cancelled_waits.fetch_add(1, SeqCst);
                return tracing::warn!(
                    "PostgreSQL stopped waiting for its synchronous standby; the commit is not \
                     acknowledged, because a failover could lose it"
                );
            }
            Ok(_) => {}
            Err(error) => return tracing::warn!(%error, "a connection to PostgreSQL failed"),
        }
    }
}
