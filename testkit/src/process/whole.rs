//! A node process that runs a complete node, as an application would, and serves control requests.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use duractor::{
    Env, NodeBuilder,
    cluster::Cluster,
    config::{Config, Loader},
};
use duractor_journal::ShardId;
use futures_util::future::BoxFuture;
use serde_json::Value;

use super::{
    Failure,
    serve::{Serve, begin, serve},
    wire::{Group, Hello, NodeConfig, Request},
};

/// An application that runs on complete nodes.
pub trait Application: Send + Sync + 'static {
    /// Registers the application's entity kinds, singletons and so on.
    fn register(&self, builder: NodeBuilder) -> NodeBuilder;

    /// Returns the node's environment. Defaults to that of production.
    fn env(&self) -> Env {
        Env::production()
    }

    /// Returns the loader to which the node's settings are added. Defaults to one without sources.
    fn loader(&self) -> Loader {
        Loader::new()
    }

    /// Handles a request that arrived as [`Request::Own`].
    fn handle(
        self: Arc<Self>,
        node: Arc<WholeNode>,
        request: Value,
    ) -> BoxFuture<'static, Result<Value, Failure>>;
}

/// A running complete node.
pub struct WholeNode {
    /// The node that hosts the entities.
    pub node: duractor::Node,
    /// The node's cluster handle.
    pub cluster: Cluster,
}

/// Runs a complete node's process until the parent stops it or exits.
///
/// # Errors
///
/// Fails if the node does not start or the parent is unreachable.
pub async fn run(config: &str, application: Arc<dyn Application>) -> Result<(), Failure> {
    let (config, control) = begin(config).await?;
    let node = Arc::new(start(config, application.as_ref()).await?);
    let hello = Hello { me: node.cluster.me(), address: node.cluster.address().to_owned() };
    let stopped = AtomicBool::new(false);
    serve(control, &hello, Arc::new(Whole { node, application, stopped })).await
}

async fn start(config: NodeConfig, application: &dyn Application) -> Result<WholeNode, Failure> {
    let bootstrap = config.whole.as_ref().is_some_and(|whole| whole.bootstrap);
    let data = config.dir.clone();
    let config = configuration(&config, application.loader())?;
    let cluster = match bootstrap {
        true => Cluster::bootstrap(config, application.env()).await?,
        false => Cluster::start(config, application.env()).await?,
    };
    let builder = duractor::Node::builder(data).cluster(&cluster);
    let node = application.register(builder).start().await?;
    Ok(WholeNode { node, cluster })
}

fn configuration(config: &NodeConfig, loader: Loader) -> Result<Config, Failure> {
    let text = |path: &std::path::Path| path.display().to_string();
    let mut loader = loader
        .set("node.number", config.me.node.0.to_string())
        .set("node.data_dir", text(&config.dir))
        .set("cluster.name", config.cluster.clone())
        .set("cluster.shards", config.shards.to_string())
        .set("net.listen", config.listen.clone())
        .set("discovery.seeds", config.reach.join(","));
    loader = match &config.tls {
        Some(tls) => loader
            .set("tls.ca", text(&tls.ca))
            .set("tls.cert", text(&tls.certificate))
            .set("tls.key", text(&tls.key)),
        None => loader.set("net.insecure", "true"),
    };
    if let Some([heartbeat, min, max]) = config.timing {
        loader = loader
            .set("timing.heartbeat_ms", heartbeat.to_string())
            .set("timing.election_min_ms", min.to_string())
            .set("timing.election_max_ms", max.to_string());
    }
    for (key, value) in config.whole.iter().flat_map(|whole| &whole.settings) {
        loader = loader.set(key, value.clone());
    }
    Ok(loader.load()?)
}

struct Whole {
    node: Arc<WholeNode>,
    application: Arc<dyn Application>,
    stopped: AtomicBool,
}

impl Serve for Whole {
    fn perform(self: Arc<Self>, request: Request) -> BoxFuture<'static, Result<Value, Failure>> {
        Box::pin(async move {
            let WholeNode { node, cluster } = self.node.as_ref();
            match request {
                Request::Status => {
                    let groups = cluster.groups();
                    let group = |shard| Group::from(groups.group(ShardId(shard)));
                    let groups: Vec<Group> = (0..groups.shards()).map(group).collect();
                    return Ok(serde_json::to_value(groups)?);
                }
                Request::Transfer { shard, to } => {
                    cluster.hand_over(ShardId(shard), to.node).await?;
                }
                Request::Stop if !self.stopped.swap(true, Relaxed) => {
                    node.shutdown().await;
                    cluster.shutdown().await;
                }
                Request::Stop => {}
                Request::Own(own) => {
                    return self.application.clone().handle(self.node.clone(), own).await;
                }
                Request::Initialize { .. } | Request::ChangeMembers { .. } => {
                    return Err(
                        "group membership of complete nodes is managed by the cluster".into()
                    );
                }
            }
            Ok(Value::Null)
        })
    }
}
