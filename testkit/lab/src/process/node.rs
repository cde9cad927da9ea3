//! The node process: opens the links and journal, and serves control requests.
//!
//! See [`whole`](super::whole) for nodes that also have cluster membership and entities.

use std::{collections::BTreeSet, sync::Arc};

use duractor::link::{LinkConfig, Links, Security, TlsFiles};
use duractor_journal::{Env, Journal, LogConfig, LogJournal, Replication, ShardId, Transport};
use futures_util::future::BoxFuture;
use serde_json::Value;

use super::{
    Failure,
    owner::Owner,
    serve::{Serve, begin, serve},
    wire::{Group, Hello, NodeConfig, Request},
};

/// A running node with links and a journal.
pub struct Node {
    /// The configuration that it was started with.
    pub config: NodeConfig,
    /// Its replicas.
    pub journal: Arc<LogJournal>,
    /// Performs writes to the shards that the node leads.
    pub owner: Owner,
    links: Arc<Links>,
}

/// A handler for program-specific requests.
pub trait Handler: Send + Sync + 'static {
    /// Handles a request that arrived as [`Request::Own`].
    fn handle(
        self: Arc<Self>,
        node: Arc<Node>,
        request: Value,
    ) -> BoxFuture<'static, Result<Value, Failure>>;
}

/// Runs a node process until the parent stops it or exits.
///
/// # Errors
///
/// Fails if the node cannot be opened or the parent is unreachable.
pub async fn run(config: &str, handler: Arc<dyn Handler>) -> Result<(), Failure> {
    let (config, control) = begin(config).await?;
    let node = Arc::new(Node::open(config).await?);
    let hello = Hello { me: node.config.me, address: node.links.address().to_string() };
    serve(control, &hello, Arc::new(Bare { node, handler })).await
}

/// A node with only links and a journal.
struct Bare {
    node: Arc<Node>,
    handler: Arc<dyn Handler>,
}

impl Serve for Bare {
    fn perform(self: Arc<Self>, request: Request) -> BoxFuture<'static, Result<Value, Failure>> {
        Box::pin(async move {
            match request {
                Request::Own(own) => self.handler.clone().handle(self.node.clone(), own).await,
                other => self.node.perform(other).await,
            }
        })
    }
}

impl Node {
    /// Returns the node's transport to the other nodes.
    #[must_use]
    pub fn transport(&self) -> Arc<dyn Transport> {
        self.links.clone()
    }

    async fn open(config: NodeConfig) -> Result<Self, Failure> {
        let security = match &config.tls {
            None => Security::Insecure,
            Some(tls) => Security::Tls(TlsFiles {
                ca: tls.ca.clone(),
                certificate: tls.certificate.clone(),
                key: tls.key.clone(),
            }),
        };
        let links =
            LinkConfig::new(config.me, config.cluster.clone(), config.listen.parse()?, security);
        let links = Links::start(links).await?;
        config.reach.iter().for_each(|address| links.reach(address));
        std::fs::create_dir_all(&config.dir)?;
        let mut log = LogConfig::new(config.dir.join("log"));
        log.shards = config.shards;
        log.segment_bytes = config.segment_bytes.unwrap_or(log.segment_bytes);
        log.fan_in = config.fan_in.unwrap_or(log.fan_in);
        let mut replication = Replication::new(links.clone());
        replication.timing = config.timing();
        let journal = LogJournal::open_replicated(log, Env::production(), replication).await?;
        journal.enable_early_elections();
        let owner = Owner::new(journal.clone());
        Ok(Self { config, journal, owner, links })
    }

    async fn perform(&self, request: Request) -> Result<Value, Failure> {
        match request {
            Request::Status => {
                let group = |shard| Group::from(self.journal.group(ShardId(shard)));
                let groups: Vec<Group> = (0..self.journal.shards()).map(group).collect();
                return Ok(serde_json::to_value(groups)?);
            }
            Request::Initialize { voters } => {
                for shard in 0..self.journal.shards() {
                    self.journal.initialize(ShardId(shard), voters.clone()).await?;
                }
            }
            Request::ChangeMembers { shard, voters } => {
                self.journal.change_members(ShardId(shard), voters, BTreeSet::new()).await?;
            }
            Request::Transfer { shard, to } => {
                self.journal.transfer_leadership(ShardId(shard), to).await?;
            }
            Request::Stop => {
                self.journal.shutdown().await;
                self.links.shutdown().await;
            }
            Request::Own(_) => {}
        }
        Ok(Value::Null)
    }
}
