//! The node process: opens the links and journal, and serves control requests.
//!
//! See [`whole`](super::whole) for nodes that also have cluster membership and entities.

use std::{collections::BTreeSet, io::IsTerminal, sync::Arc};

use duractor::link::{LinkConfig, Links, Security, TlsFiles};
use duractor_journal::{Env, Journal, LogConfig, LogJournal, Replication, ShardId, Transport};
use futures_util::future::BoxFuture;
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    sync::mpsc,
};
use tracing_subscriber::EnvFilter;

use super::{
    Failure,
    owner::Owner,
    wire::{Answer, Group, Hello, NodeConfig, Numbered, Request, line},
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

/// Parses the configuration and connects to the parent, as the first step of every node process.
pub(super) async fn begin(config: &str) -> Result<(NodeConfig, TcpStream), Failure> {
    // This also covers a parent that is killed while this process is frozen. On other platforms,
    // the process exits once it resumes and finds the connection closed.
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
    // Log only if RUST_LOG is set, because killed nodes make the others very noisy.
    if let Ok(filter) = EnvFilter::try_from_default_env() {
        let printed = tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_ansi(std::io::stderr().is_terminal());
        // Keep the application's subscriber if it has one.
        let _ = printed.with_writer(std::io::stderr).try_init();
    }
    let config: NodeConfig = serde_json::from_str(config)?;
    let control = TcpStream::connect(&config.control).await?;
    control.set_nodelay(true)?;
    Ok((config, control))
}

/// A server for the parent's requests.
pub(super) trait Serve: Send + Sync + 'static {
    fn perform(self: Arc<Self>, request: Request) -> BoxFuture<'static, Result<Value, Failure>>;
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
        duractor_journal::Journal::enable_early_elections(&*journal);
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

/// Serves requests until the parent disconnects or stops the node.
pub(super) async fn serve(
    control: TcpStream,
    hello: &Hello,
    node: Arc<dyn Serve>,
) -> Result<(), Failure> {
    let (read, mut write) = control.into_split();
    write.write_all(&line(hello)?).await?;
    let (replies, mut queue) = mpsc::unbounded_channel::<(Vec<u8>, Then)>();
    let writing = tokio::spawn(async move {
        while let Some((line, then)) = queue.recv().await {
            if write.write_all(&line).await.is_err() || then == Then::End {
                return;
            }
        }
    });
    let mut requests = BufReader::new(read).lines();
    while let Some(text) = requests.next_line().await? {
        let Numbered { id, body } = serde_json::from_str::<Numbered<Request>>(&text)?;
        let stop = matches!(body, Request::Stop);
        let responding = respond(node.clone(), id, body, replies.clone());
        if stop {
            responding.await;
            writing.await?;
            break;
        }
        tokio::spawn(responding);
    }
    Ok(())
}

/// What to do after writing a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Then {
    /// Keep serving.
    More,
    /// End the process.
    End,
}

async fn respond(
    node: Arc<dyn Serve>,
    id: u64,
    request: Request,
    replies: mpsc::UnboundedSender<(Vec<u8>, Then)>,
) {
    let then = if matches!(request, Request::Stop) { Then::End } else { Then::More };
    let body: Answer = node.perform(request).await.map_err(|failure| failure.to_string());
    let line = line(&Numbered { id, body }).unwrap_or_default();
    // The parent may have exited.
    let _ = replies.send((line, then));
}
