//! Complete nodes on one database, linked by an in-memory network.

use std::sync::Arc;

use duractor::{
    EntitySettings, Env,
    cluster::{Cluster, ClusterComponents, ClusterError, connect::Connect},
    config::Config,
    prelude::*,
    restore::Restorer,
};
use duractor_journal::{Member, ShardId, Transport, transport::memory::MemoryNetwork};
use duractor_postgres::Postgres;
use futures_util::{
    FutureExt,
    future::{self, BoxFuture, join_all},
};
use tempfile::TempDir;

use super::{eventually, loader};
use crate::{Add, Added, Counter};

const SHARDS: u16 = 6;
const KEYS: u32 = 24;

/// A counter that can recover only from its snapshot.
pub(crate) struct Compact;

impl EventSourced for Compact {
    const KIND: &'static str = "compact";
    type State = i64;
    type Event = Added;
    type Commands = (Add,);

    fn apply(total: &mut i64, added: &Added) {
        Counter::apply(total, added);
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().snapshot_every(1).keep_snapshots(1).delete_events(true)
    }
}

impl Handle<Add> for Compact {
    fn handle(&self, _: &i64, Add { by }: Add, _: &Context) -> Effect<Self, i64> {
        Self::persist(Added(by)).reply(|total| *total)
    }
}

struct Link(MemoryNetwork, String);

impl Connect for Link {
    fn connect(&self, me: Member) -> BoxFuture<'_, Result<Arc<dyn Transport>, ClusterError>> {
        future::ok(self.0.start(me, &self.1) as Arc<dyn Transport>).boxed()
    }

    fn disconnect(&self) -> BoxFuture<'_, ()> {
        async { self.0.stop(&self.1) }.boxed()
    }

    fn address(&self) -> Option<String> {
        Some(self.1.clone())
    }
}

pub(crate) struct Site {
    pub(crate) config: Config,
    pub(crate) env: Env,
    pub(crate) network: MemoryNetwork,
    pub(crate) dir: TempDir,
}

impl Site {
    pub(crate) fn new(url: String) -> Self {
        let mut config = loader(&url).load().unwrap();
        config.journal.set_backend(Postgres);
        let dir = tempfile::tempdir().unwrap();
        Self { config, env: Env::production(), network: MemoryNetwork::new(), dir }
    }

    pub(crate) async fn start(&self, number: u32) -> Node {
        self.start_or_restore(number, None).await
    }

    pub(crate) async fn start_or_restore(
        &self,
        number: u32,
        restorer: Option<Arc<dyn Restorer>>,
    ) -> Node {
        let cluster = self.join(number, restorer).await.unwrap();
        let builder = Node::builder(self.dir.path()).cluster(&cluster);
        let node = builder.register(Counter).register(Compact).start().await.unwrap();
        eventually("the node is ready", async || node.readiness().ok()).await;
        node
    }

    /// Starts a member without its entities.
    pub(crate) async fn join(
        &self,
        number: u32,
        restorer: Option<Arc<dyn Restorer>>,
    ) -> Result<Cluster, ClusterError> {
        let mut config = self.config.clone();
        (config.node.number, config.node.data_dir) = (number, self.dir.path().into());
        (config.cluster.shards, config.journal.lease_ms, config.timing.settle_ms) =
            (SHARDS, 3000, 100);
        let link = Arc::new(Link(self.network.clone(), format!("node{number}:1")));
        let parts = ClusterComponents::new(config, self.env.clone(), link);
        Cluster::start_or_restore(parts, false, restorer).await
    }

    pub(crate) async fn start_three(&self) -> Vec<Node> {
        let nodes = join_all((1..=3).map(|number| self.start(number))).await;
        wait_owned(&nodes, &[2, 2, 2]).await;
        nodes
    }
}

pub(crate) async fn stop(node: &Node) {
    node.shutdown().await;
    node.cluster().unwrap().shutdown().await;
}

/// Waits until the nodes own these numbers of shards.
pub(crate) async fn wait_owned(nodes: &[Node], shares: &[usize]) {
    let owned = |node: &Node| {
        let journal = node.journal();
        (0..journal.shards()).filter(|n| journal.has_lease(ShardId(*n))).count()
    };
    let has_shares = async || nodes.iter().map(owned).eq(shares.iter().copied()).then_some(());
    eventually(&format!("the nodes own {shares:?} shards"), has_shares).await;
}

/// Adds 1 to counters in all shards, each of which must reach `total`.
pub(crate) async fn count_to(node: &Node, total: i64) {
    for key in (0..KEYS).map(|key| key.to_string()) {
        let counter = node.entity::<Compact>(&key).unwrap();
        assert_eq!(counter.ask(Add { by: 1 }).with_generated_request_id().await.unwrap(), total);
    }
}
