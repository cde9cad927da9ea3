//! Finding the primary through Sentinel.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::select_ok;
use redis::{
    AsyncConnectionConfig, Client, ConnectionAddr, ConnectionInfo, ErrorKind, RedisError,
    RedisResult, Role, aio::MultiplexedConnection, cmd,
};

use crate::ConfigError;

/// The sentinels that monitor one primary.
pub(super) struct Sentinels {
    /// The primary's credentials, database and TLS settings. Its host is the monitored name.
    primary: ConnectionInfo,
    name: String,
    /// Never empty.
    sentinels: Vec<Client>,
}

impl Sentinels {
    pub(super) fn new(
        primary: &ConnectionInfo,
        sentinels: Vec<ConnectionInfo>,
    ) -> Result<Self, ConfigError> {
        let (name, roots) = match primary.addr() {
            ConnectionAddr::Tcp(name, _) => (name, None),
            ConnectionAddr::TcpTls { host, tls_params, .. } => (host, tls_params.as_ref()),
            _ => return Err(ConfigError::address("with Sentinel, the host is the primary's name")),
        };
        if sentinels.is_empty() {
            return Err(ConfigError::address("expected the URL of at least one sentinel"));
        }
        let open = |sentinel: ConnectionInfo| {
            if sentinel.redis_settings().db() != 0 {
                return Err(ConfigError::address("a sentinel's URL has no database"));
            }
            let mut address = sentinel.addr().clone();
            if let ConnectionAddr::TcpTls { tls_params, .. } = &mut address {
                *tls_params = roots.cloned();
            }
            Client::open(sentinel.set_addr(address)).map_err(ConfigError::address)
        };
        let sentinels = sentinels.into_iter().map(open).collect::<Result<_, _>>()?;
        Ok(Self { primary: primary.clone(), name: name.clone(), sentinels })
    }

    /// Connects to the primary. All sentinels are asked at once, so a silent one delays nothing.
    pub(super) async fn connect(&self) -> RedisResult<MultiplexedConnection> {
        let attempts: Vec<_> = self.sentinels.iter().map(|it| Box::pin(self.ask(it))).collect();
        Ok(select_ok(attempts).await?.0)
    }

    async fn ask(&self, sentinel: &Client) -> RedisResult<MultiplexedConnection> {
        let mut question = cmd("SENTINEL");
        question.arg(("GET-MASTER-ADDR-BY-NAME", &self.name));
        let found: Option<(String, u16)> = question.query_async(&mut open(sentinel).await?).await?;
        let found = found.ok_or_else(|| self.error("the sentinel monitors no such primary"))?;
        let mut connection = self.open_server(found).await?;
        // The sentinel may not know of a failover yet.
        self.replicas(&mut connection).await?;
        Ok(connection)
    }

    /// Returns the number of a server's replicas, or an error if it is not a primary.
    async fn replicas(&self, server: &mut MultiplexedConnection) -> RedisResult<usize> {
        match cmd("ROLE").query_async(server).await? {
            Role::Primary { replicas, .. } => Ok(replicas.len()),
            _ => Err(self.error("the server is no longer the primary")),
        }
    }

    async fn open_server(&self, at: (String, u16)) -> RedisResult<MultiplexedConnection> {
        let mut address = self.primary.addr().clone();
        if let ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. } =
            &mut address
        {
            (*host, *port) = at;
        }
        open(&Client::open(self.primary.clone().set_addr(address))?).await
    }

    /// Returns whether a server that a sentinel takes for a running replica is a primary.
    async fn is_failing_over(&self, sentinel: &Client) -> RedisResult<bool> {
        let mut question = cmd("SENTINEL");
        question.arg(("REPLICAS", &self.name));
        let replicas: Vec<BTreeMap<String, String>> =
            question.query_async(&mut open(sentinel).await?).await?;
        let address = |replica: &BTreeMap<String, String>| {
            let flags = replica.get("flags")?;
            let address = (replica.get("ip")?.clone(), replica.get("port")?.parse().ok()?);
            (!flags.contains("s_down") && !flags.contains("disconnected")).then_some(address)
        };
        for at in Vec::from_iter(replicas.iter().filter_map(address)) {
            let role: Role = cmd("ROLE").query_async(&mut self.open_server(at).await?).await?;
            if matches!(role, Role::Primary { .. }) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Waits until a replica has this connection's writes, unless the primary has no replica. One
    /// is enough, because Sentinel promotes the most advanced of the replicas of equal priority.
    pub(super) async fn replicate(
        &self,
        primary: &mut MultiplexedConnection,
        within: Duration,
    ) -> RedisResult<()> {
        // After a failover, the old primary accepts writes for some seconds, and has no replicas.
        let needed = match self.replicas(primary).await? {
            0 => {
                let asked = self.sentinels.iter().map(|it| Box::pin(self.is_failing_over(it)));
                usize::from(select_ok(asked.collect::<Vec<_>>()).await?.0)
            }
            _ => 1,
        };
        // A time limit of 0 would wait forever.
        let within_ms = within.as_millis().clamp(1, u32::MAX.into()) as u64;
        let confirmed: usize = cmd("WAIT").arg((needed, within_ms)).query_async(primary).await?;
        if confirmed < needed {
            return Err(self.error("no replica has confirmed the latest writes"));
        }
        Ok(())
    }

    fn error(&self, what: &'static str) -> RedisError {
        (ErrorKind::Client, what, self.name.clone()).into()
    }
}

/// Opens a connection without time limits of its own.
pub(super) async fn open(client: &Client) -> RedisResult<MultiplexedConnection> {
    let config =
        AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
    client.get_multiplexed_async_connection_with_config(&config).await
}
