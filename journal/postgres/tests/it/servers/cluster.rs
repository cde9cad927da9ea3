//! Complete nodes on one database, linked by an in-memory network.

use std::sync::Arc;

use duractor::{
    EntityId, EntitySettings, Env, EventQuery, RequestId,
    cluster::{
        Cluster, ClusterComponents, ClusterError, DrainMode, RejectReason, connect::Connect,
    },
    config::BackupSection,
    prelude::*,
};
use duractor_backup::{Backup, Location, Target};
use duractor_journal::{Member, NodeId, ShardId, Transport, transport::memory::MemoryNetwork};
use duractor_postgres::Postgres;
use futures_util::{
    FutureExt, TryStreamExt,
    future::{self, BoxFuture, join_all},
};
use tempfile::TempDir;

use super::{
    PostgresServer, SHARD, count, eventually, loader,
    proxy::{Fault, Proxy},
};

include!("../../../../../docs/code/counter.rs");

const SHARDS: u16 = 6;
const KEYS: u32 = 24;

/// A counter that can recover only from its snapshot.
struct Compact;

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
    fn handle(&self, _: &i64, Add(by): Add, _: &Context) -> Effect<Self, i64> {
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

struct Site {
    url: String,
    network: MemoryNetwork,
    dir: TempDir,
}

impl Site {
    fn new(url: String) -> Self {
        Self { url, network: MemoryNetwork::new(), dir: tempfile::tempdir().unwrap() }
    }

    async fn start(&self, number: u32) -> Node {
        let mut config = loader(&self.url).load().unwrap();
        (config.node.number, config.node.data_dir) = (number, self.dir.path().into());
        (config.cluster.shards, config.journal.lease_ms, config.timing.settle_ms) =
            (SHARDS, 3000, 100);
        config.journal.set_backend(Postgres);
        let link = Arc::new(Link(self.network.clone(), format!("node{number}:1")));
        let cluster = Cluster::start_with(ClusterComponents::new(config, Env::production(), link))
            .await
            .unwrap();
        let builder = Node::builder(self.dir.path()).cluster(&cluster);
        let node = builder.register(Counter).register(Compact).start().await.unwrap();
        eventually("the node is ready", async || node.readiness().ok()).await;
        node
    }

    async fn start_three(&self) -> Vec<Node> {
        let nodes = join_all((1..=3).map(|number| self.start(number))).await;
        wait_owned(&nodes, &[2, 2, 2]).await;
        nodes
    }
}

async fn stop(node: &Node) {
    node.shutdown().await;
    node.cluster().unwrap().shutdown().await;
}

/// Waits until the nodes own these numbers of shards.
async fn wait_owned(nodes: &[Node], shares: &[usize]) {
    let owned = |node: &Node| (0..SHARDS).filter(|n| node.journal().has_lease(ShardId(*n))).count();
    let has_shares = async || nodes.iter().map(owned).eq(shares.iter().copied()).then_some(());
    eventually(&format!("the nodes own {shares:?} shards"), has_shares).await;
}

/// Adds 1 to counters in all shards, each of which must reach `total`.
async fn count_to(node: &Node, total: i64) {
    for key in (0..KEYS).map(|key| key.to_string()) {
        let counter = node.entity::<Compact>(&key).unwrap();
        assert_eq!(counter.ask(Add(1)).with_generated_request_id().await.unwrap(), total);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn data_outlives_all_nodes() {
    let server = PostgresServer::start().await;
    let site = Site::new(server.url());
    let nodes = site.start_three().await;
    count_to(&nodes[0], 1).await;
    let mut events = nodes[2].events_of(EventQuery::of::<Counter>()).live();
    let mut transaction = nodes[1].transaction();
    for key in 0..8 {
        let _ = transaction.ask(&nodes[1].entity::<Counter>(&key.to_string()).unwrap(), Add(5));
    }
    transaction.run().await.unwrap();
    for _ in 0..8 {
        assert!(matches!(events.try_next().await.unwrap().unwrap().event(), Some(Added(5))));
    }
    assert!(
        count(&server, "duractor.entities WHERE kind = 'compact' AND deleted_to > 0").await > 0
    );
    join_all(nodes.iter().map(stop)).await;

    // One node of four members needs no quorum.
    let node = site.start(7).await;
    count_to(&node, 2).await;
    assert_eq!(node.entity::<Counter>("7").unwrap().ask(Get).await.unwrap(), 5);
    for number in 1..=3 {
        node.cluster().unwrap().remove(NodeId(number), false, "a test").await.unwrap();
    }
    stop(&node).await;
    assert_eq!(site.dir.path().read_dir().unwrap().count(), 0);
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn operators_drain_and_remove_nodes() {
    let server = PostgresServer::start().await;
    let site = Site::new(server.url());
    let mut nodes = site.start_three().await;
    let cluster = nodes[0].cluster().unwrap().clone();
    count_to(&nodes[0], 1).await;
    for number in [2, 3] {
        cluster.drain(NodeId(number), DrainMode::Leaderships, "a test").await.unwrap();
    }
    wait_owned(&nodes, &[6, 0, 0]).await;
    cluster.drain(NodeId(1), DrainMode::Leaderships, "the last").await.unwrap_err();
    count_to(&nodes[2], 2).await;
    cluster.resume(NodeId(2), "a test").await.unwrap();
    cluster.resume(NodeId(3), "a test").await.unwrap();
    wait_owned(&nodes, &[2, 2, 2]).await;

    nodes[2].cluster().unwrap().leave().await.unwrap();
    wait_owned(&nodes, &[3, 3, 0]).await;
    stop(&nodes[2]).await;
    nodes[2] = site.start(3).await;
    assert_eq!(nodes[2].cluster().unwrap().me(), Member::new(3, 2));
    wait_owned(&nodes, &[2, 2, 2]).await;
    count_to(&nodes[2], 3).await;
    for result in [cluster.set_replication(3, "").await, cluster.split(SHARD, "").await.map(drop)] {
        assert!(
            matches!(result, Err(ClusterError::Refused(RejectReason::NeedsEmbeddedJournal { .. }))),
            "{result:?}"
        );
    }
    join_all(nodes.iter().map(stop)).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn a_node_that_reaches_only_the_database_gives_its_shards_away() {
    let server = PostgresServer::start().await;
    let site = Site::new(server.url());
    let nodes = site.start_three().await;
    let survived = |node: &Node| node.cluster().unwrap().status().failures_survived;
    eventually("all nodes count", async || (survived(&nodes[1]) == 2).then_some(())).await;
    for other in [2, 3] {
        site.network.cut(Member::new(1, 1), Member::new(other, 1));
    }
    wait_owned(&nodes, &[0, 3, 3]).await;
    assert!(nodes[0].readiness().is_err());
    eventually("two nodes count", async || (survived(&nodes[1]) == 1).then_some(())).await;
    count_to(&nodes[1], 1).await;
    site.network.restore_links();
    wait_owned(&nodes, &[2, 2, 2]).await;
    count_to(&nodes[0], 2).await;
    join_all(nodes.iter().map(stop)).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn request_ids_resolve_lost_commits_and_the_node_survives_an_outage() {
    let mut server = PostgresServer::start().await;
    let proxy = Proxy::start_at(server.address, b"marked-request").await;
    let site = Site::new(server.url_at(proxy.address));
    let node = site.start(1).await;
    let counter = node.entity::<Counter>("a").unwrap();
    for (total, fault) in (1..).zip([Fault::LoseReply, Fault::LoseCommit, Fault::Delay]) {
        *proxy.fault.lock().unwrap() = Some(fault);
        let id = RequestId::new(&format!("marked-request-{total}")).unwrap();
        assert_eq!(counter.ask(Add(1)).request_id(id).await.unwrap(), total);
        assert!(proxy.fault.lock().unwrap().is_none());
        proxy.deliver_delayed().await;
    }
    count_to(&node, 1).await;
    server.kill();
    let cold = node.entity::<Counter>("cold").unwrap();
    let replies = join_all([&counter, &cold].map(async |it| it.ask(Get).await)).await;
    assert!(replies.iter().all(Result::is_err));
    let reason = eventually("the node is not ready", async || node.readiness().err()).await;
    assert!(reason.to_string().contains("database"), "{reason}");
    server.run().await;
    eventually("the node is ready", async || node.readiness().ok()).await;
    assert_eq!((counter.ask(Get).await.unwrap(), cold.ask(Get).await.unwrap()), (3, 0));
    count_to(&node, 2).await;
    stop(&node).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn a_backup_restores_to_the_embedded_journal_without_erased_entities() {
    let (server, dir) = (PostgresServer::start().await, tempfile::tempdir().unwrap());
    let site = Site::new(server.url());
    let nodes = site.start_three().await;
    count_to(&nodes[0], 1).await;
    nodes[0].entity::<Compact>("ann").unwrap().ask(Add(1)).await.unwrap();
    let url = format!("file://{}/backups", dir.path().display());
    let location = Location::open(&url, None, Env::production()).unwrap();
    let start = |node| Backup::start(node, location.clone(), &BackupSection::default());
    let backups: Vec<_> = nodes.iter().map(start).collect();
    backups[0].flush().await.unwrap();

    count_to(&nodes[1], 2).await;
    let ann = EntityId::new("compact", "ann").unwrap();
    nodes[1].erase(&ann).await.unwrap();
    nodes[1].wait_erased(&ann).await.unwrap();
    assert_eq!(count(&server, "duractor.snapshots WHERE key = 'ann'").await, 0);
    assert_eq!(count(&server, "duractor.events WHERE key = 'ann'").await, 0);
    let time = backups[0].flush().await.unwrap();
    join_all(nodes.iter().map(stop)).await;

    let restored = dir.path().join("restored");
    location.restore(Target::Time(time)).run(&restored).await.unwrap();
    let node = Node::builder(restored).register(Counter).register(Compact).start().await.unwrap();
    count_to(&node, 3).await;
    node.entity::<Compact>("ann").unwrap().ask(Add(1)).await.unwrap_err();
    node.shutdown().await;
}
