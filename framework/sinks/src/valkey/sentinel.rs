//! Finding the primary through Sentinel, and waiting for its replicas.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::select_ok;
use redis::{
    AsyncConnectionConfig, Client, ConnectionAddr, ConnectionInfo, ErrorKind, RedisError,
    RedisResult, ReplicaInfo, Role, aio::MultiplexedConnection, cmd,
};

use crate::ConfigError;

/// The replicas that must confirm a write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Confirmation {
    /// One replica, if any is running. Sentinel promotes the most advanced one of equal priority.
    One,
    /// Every replica that is not down, because the one that has confirmed may have a lower priority
    /// or fail together with the primary.
    All,
}

/// A replica or another sentinel, as a sentinel describes it.
struct Instance(BTreeMap<String, String>);

impl Instance {
    fn field(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    fn has_flag(&self, flag: &str) -> bool {
        self.field("flags").contains(flag)
    }

    fn is_at(&self, replica: &ReplicaInfo) -> bool {
        self.field("ip") == replica.ip && self.field("port") == replica.port.to_string()
    }

    /// Returns its identity, which is the same if it is listed under two addresses.
    fn id(&self) -> &str {
        Some(self.field("runid")).filter(|id| !id.is_empty()).unwrap_or_else(|| self.field("name"))
    }
}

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
        Ok(self.open_primary(&mut open(sentinel).await?).await?.0)
    }

    /// Connects to the server that a sentinel takes for the primary, and returns its replicas too.
    async fn open_primary(
        &self,
        sentinel: &mut MultiplexedConnection,
    ) -> RedisResult<(MultiplexedConnection, Vec<ReplicaInfo>)> {
        let mut question = cmd("SENTINEL");
        question.arg(("GET-MASTER-ADDR-BY-NAME", &self.name));
        let found: Option<(String, u16)> = question.query_async(sentinel).await?;
        let found = found.ok_or_else(|| self.error("the sentinel monitors no such primary"))?;
        let mut connection = self.open_server(found).await?;
        // The sentinel may not know of a failover yet.
        let replicas = self.replicas(&mut connection).await?;
        Ok((connection, replicas))
    }

    /// Returns the replicas that follow a server, or an error if it is not a primary.
    async fn replicas(&self, server: &mut MultiplexedConnection) -> RedisResult<Vec<ReplicaInfo>> {
        match cmd("ROLE").query_async(server).await? {
            Role::Primary { replicas, .. } => Ok(replicas),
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

    /// Returns the connection for a write, and the number of replicas that must confirm the write.
    pub(super) async fn prepare_write(
        &self,
        mut primary: MultiplexedConnection,
        wanted: Confirmation,
    ) -> RedisResult<(MultiplexedConnection, usize)> {
        if wanted == Confirmation::One && !self.replicas(&mut primary).await?.is_empty() {
            return Ok((primary, 1));
        }
        let asked = self.sentinels.iter().map(|it| Box::pin(self.count_replicas(it, wanted)));
        Ok(select_ok(asked.collect::<Vec<_>>()).await?.0)
    }

    /// Like [`prepare_write`](Self::prepare_write), but asks one sentinel. A primary does not list a
    /// replica whose link is broken or that has just been promoted. The connection is new, because
    /// an older one may lead to a primary that has been replaced.
    async fn count_replicas(
        &self,
        sentinel: &Client,
        wanted: Confirmation,
    ) -> RedisResult<(MultiplexedConnection, usize)> {
        let mut sentinel = open(sentinel).await?;
        let peers = self.list(&mut sentinel, "SENTINELS").await?;
        // The others could complete a failover without this sentinel.
        if 2 * peers.iter().filter(|peer| peer.has_flag("s_down")).count() > peers.len() {
            return Err(self.error("the sentinel cannot reach a majority of the sentinels"));
        }
        let (primary, online) = self.open_primary(&mut sentinel).await?;
        // A replica that restarts is disconnected, and returns with its old data.
        let counts = |replica: &&Instance| {
            online.iter().any(|it| replica.is_at(it))
                || !(replica.has_flag("s_down")
                    || wanted == Confirmation::One && replica.has_flag("disconnected"))
        };
        let listed = self.list(&mut sentinel, "REPLICAS").await?;
        let listed: BTreeSet<_> = listed.iter().filter(counts).map(Instance::id).collect();
        let needed = listed.len().max(online.len());
        Ok((primary, if wanted == Confirmation::One { needed.min(1) } else { needed }))
    }

    async fn list(
        &self,
        sentinel: &mut MultiplexedConnection,
        what: &str,
    ) -> RedisResult<Vec<Instance>> {
        let all: Vec<_> = cmd("SENTINEL").arg((what, &self.name)).query_async(sentinel).await?;
        Ok(all.into_iter().map(Instance).collect())
    }

    /// Waits until `needed` replicas have this connection's writes.
    pub(super) async fn replicate(
        &self,
        primary: &mut MultiplexedConnection,
        needed: usize,
        within: Duration,
    ) -> RedisResult<()> {
        // A time limit of 0 would wait forever.
        let within_ms = within.as_millis().clamp(1, u32::MAX.into()) as u64;
        let confirmed: usize = cmd("WAIT").arg((needed, within_ms)).query_async(primary).await?;
        match confirmed {
            _ if confirmed >= needed => Ok(()),
            0 => Err(self.error("no replica has confirmed the latest writes")),
            _ => Err(self.error("not every replica has confirmed the latest writes")),
        }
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
