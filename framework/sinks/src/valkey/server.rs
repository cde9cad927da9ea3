//! The connection to a server.

use std::{fmt, sync::Arc, time::Duration};

use duractor::projection::SinkError;
use redis::{
    Client, ClientTlsConfig, Cmd, ConnectionInfo, FromRedisValue, RedisResult, ScriptInvocation,
    TlsCertificates, aio::MultiplexedConnection,
};
use tokio::{sync::Mutex, time::timeout};

use super::sentinel::{Confirmation, Sentinels, open};
use crate::ConfigError;

/// The reason that a cache could not be read. It never contains a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CacheError {
    /// The server is unreachable, or refused the request.
    #[error("Valkey: {0}")]
    Unavailable(String),
    /// The cached JSON does not fit the state's type, which another release may have changed.
    #[error("cannot decode the cached state: {0}")]
    Decode(String),
}

impl From<CacheError> for SinkError {
    fn from(error: CacheError) -> Self {
        Self::unavailable(error)
    }
}

/// A Valkey or Redis server, from which [caches](Self::cache) are created. Clones share one
/// connection, which is opened on first use and again after a failure.
#[derive(Clone)]
pub struct Valkey {
    client: Client,
    sentinels: Option<Arc<Sentinels>>,
    timeout: Duration,
    connection: Arc<Slot>,
    /// A second connection for waiting on replicas, which would delay readers on the first.
    waiting: Arc<Slot>,
}

type Slot = Mutex<Option<MultiplexedConnection>>;

impl Valkey {
    /// Parses a URL such as `redis://USER:PASSWORD@HOST:PORT/DATABASE`. With `rediss://`, the
    /// connection uses TLS and the system's root certificates. It does not connect.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigError::Address`] if the URL is malformed.
    pub fn new(url: &str) -> Result<Self, ConfigError> {
        Client::open(parse(url)?).map(Self::with_client).map_err(ConfigError::address)
    }

    /// Like [`new`](Self::new), but trusts only the certificates in `roots`. `identity` is a client
    /// certificate and its key. All are PEM.
    ///
    /// # Errors
    ///
    /// - [`ConfigError::Address`] if the URL is malformed.
    /// - [`ConfigError::Tls`] if the URL does not use TLS, or a certificate or key is malformed.
    pub fn with_certificates(
        url: &str,
        roots: &[u8],
        identity: Option<(&[u8], &[u8])>,
    ) -> Result<Self, ConfigError> {
        let client_tls = identity.map(|(certificate, key)| ClientTlsConfig {
            client_cert: certificate.to_vec(),
            client_key: key.to_vec(),
        });
        let certificates = TlsCertificates { client_tls, root_cert: Some(roots.to_vec()) };
        let client = Client::build_with_tls(parse(url)?, certificates);
        client.map(Self::with_client).map_err(ConfigError::tls)
    }

    fn with_client(client: Client) -> Self {
        let timeout = Duration::from_secs(5);
        Self {
            client,
            sentinels: None,
            timeout,
            connection: Arc::default(),
            waiting: Arc::default(),
        }
    }

    /// Finds the server through Sentinel, and follows its failovers. It does not connect.
    ///
    /// The host in the server's URL is then the name under which the sentinels monitor the primary,
    /// and its port is ignored. Each sentinel's URL has that sentinel's own credentials. One with
    /// `rediss://` uses the server's [certificates](Self::with_certificates). The server must allow
    /// `ROLE` and `WAIT`, and each sentinel the subcommands `GET-MASTER-ADDR-BY-NAME`, `REPLICAS`
    /// and `SENTINELS`.
    ///
    /// A failover can lose the newest writes. The positions are lost with them, so the workers
    /// repeat those events. Deletions of events wait until one replica has the writes, and erasures
    /// until every replica has them that Sentinel does not list as down. The cache is stale during
    /// that wait. A replica that was down during an erasure still has the entry, until it has
    /// synchronized again.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigError::Address`] if there is no URL, or one is malformed or has a database.
    ///
    /// # Examples
    ///
    /// ```
    /// use duractor_sinks::valkey::Valkey;
    ///
    /// let valkey = Valkey::new("redis://:secret@mymaster")?
    ///     .sentinels(["redis://10.0.0.1:26379", "redis://10.0.0.2:26379"])?;
    /// # Ok::<(), duractor_sinks::ConfigError>(())
    /// ```
    pub fn sentinels(
        self,
        urls: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<Self, ConfigError> {
        let urls = urls.into_iter().map(|url| parse(url.as_ref())).collect::<Result<_, _>>()?;
        let sentinels = Some(Arc::new(Sentinels::new(self.client.get_connection_info(), urls)?));
        Ok(Self { sentinels, timeout: self.timeout, ..Self::with_client(self.client) })
    }

    /// Sets the time limit of a request, including the time to connect. Defaults to 5 seconds.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    pub(super) async fn invoke<T: FromRedisValue>(
        &self,
        script: &ScriptInvocation<'_>,
    ) -> Result<T, CacheError> {
        self.request(|mut to| async move { script.invoke_async(&mut to).await }).await
    }

    pub(super) async fn query<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, CacheError> {
        self.request(|mut to| async move { command.query_async(&mut to).await }).await
    }

    /// Returns whether a replica can become the server.
    pub(super) fn can_fail_over(&self) -> bool {
        self.sentinels.is_some()
    }

    /// Runs a script that returns whether it has written. With Sentinel, also waits until replicas
    /// have that write, and therefore all earlier ones.
    pub(super) async fn invoke_replicated(
        &self,
        script: &ScriptInvocation<'_>,
        wanted: Confirmation,
    ) -> Result<bool, CacheError> {
        let Some(sentinels) = &self.sentinels else { return self.invoke(script).await };
        let send = |to| async move {
            let (mut to, needed) = sentinels.prepare_write(to, wanted).await?;
            let is_written: bool = script.invoke_async(&mut to).await?;
            sentinels.replicate(&mut to, needed, self.timeout / 2).await.map(|()| is_written)
        };
        let written = self.request_on(&self.waiting, send).await;
        if written != Ok(true) {
            // One of the connections may lead to a former primary that has not been demoted yet.
            self.disconnect().await;
        }
        written
    }

    /// Sends a request that is safe to repeat. It is sent again once if the connection was closed.
    pub(super) async fn request<T, F: Future<Output = RedisResult<T>>>(
        &self,
        send: impl Fn(MultiplexedConnection) -> F,
    ) -> Result<T, CacheError> {
        self.request_on(&self.connection, send).await
    }

    async fn request_on<T, F: Future<Output = RedisResult<T>>>(
        &self,
        slot: &Slot,
        send: impl Fn(MultiplexedConnection) -> F,
    ) -> Result<T, CacheError> {
        let attempts = async {
            let first = send(self.connect(slot).await?).await;
            match first {
                Err(error) if error.is_connection_dropped() => {}
                result => return result,
            }
            *slot.lock().await = None;
            send(self.connect(slot).await?).await
        };
        let reason = match timeout(self.timeout, attempts).await {
            Ok(Ok(reply)) => return Ok(reply),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no reply within {:?}", self.timeout),
        };
        // After a failover, the address leads to another server. If the lock is held, a new
        // connection is already being opened.
        if let Ok(mut connection) = slot.try_lock() {
            *connection = None;
        }
        Err(CacheError::Unavailable(reason))
    }

    async fn connect(&self, slot: &Slot) -> RedisResult<MultiplexedConnection> {
        let mut slot = slot.lock().await;
        if let Some(connection) = &*slot {
            return Ok(connection.clone());
        }
        let connection = match &self.sentinels {
            Some(sentinels) => sentinels.connect().await?,
            None => open(&self.client).await?,
        };
        Ok(slot.insert(connection).clone())
    }

    pub(super) async fn disconnect(&self) {
        *self.connection.lock().await = None;
        *self.waiting.lock().await = None;
    }
}

fn parse(url: &str) -> Result<ConnectionInfo, ConfigError> {
    url.parse().map_err(|_| {
        ConfigError::address(
            "expected redis://USER:PASSWORD@HOST:PORT/DATABASE, or rediss:// for TLS, with special \
             characters percent-encoded",
        )
    })
}

impl fmt::Debug for Valkey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Valkey").field("timeout", &self.timeout).finish_non_exhaustive()
    }
}
