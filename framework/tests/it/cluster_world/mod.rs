//! A mock cluster in one process, without Raft or sockets.
//!
//! The network is in memory, and groups complete their Raft operations instantly. One in-memory
//! journal stands in for all replicas, with the same rules for which nodes can write and read it.
#![allow(unreachable_pub, reason = "test support code")]

mod groups;
pub mod model;
mod network;

pub use groups::{Group, Opener, World};
pub use network::Wire;

use crate::common::*;

/// The environment in which a test's nodes run.
pub struct Place {
    pub world: Arc<World>,
    pub network: MemoryNetwork,
    pub dir: TempDir,
    pub shards: u16,
}

impl Place {
    pub fn new(shards: u16) -> Self {
        let network = MemoryNetwork::new();
        let world = World::new(shards, network.clone());
        Self { world, network, dir: tempfile::tempdir().unwrap(), shards }
    }

    pub fn data(&self, node: u32) -> PathBuf {
        self.dir.path().join(format!("node-{node}"))
    }

    /// Returns the configuration of a node. Node 1 is the seed for all nodes.
    pub fn config(&self, node: u32) -> Config {
        let set = |loader: Loader, (key, value): (&str, String)| loader.set(key, value);
        let values = [
            ("node.number", node.to_string()),
            ("node.data_dir", self.data(node).display().to_string()),
            ("cluster.name", "test".into()),
            ("cluster.shards", self.shards.to_string()),
            ("net.listen", address(node)),
            ("discovery.seeds", address(1)),
            ("timing.settle_ms", "300".into()),
            ("timing.join_timeout_ms", "15000".into()),
            ("timing.operation_timeout_ms", "15000".into()),
        ];
        values.into_iter().fold(Loader::new(), set).load().unwrap()
    }

    pub fn parts(&self, node: u32) -> ClusterComponents {
        self.parts_of(self.config(node))
    }

    pub fn parts_of(&self, config: Config) -> ClusterComponents {
        ClusterComponents {
            env: Env::production(),
            connect: Wire::new(self.network.clone(), config.net.listen.clone()),
            open: Arc::new(Opener(self.world.clone())),
            discovery: vec![Arc::new(Fixed(config.discovery.seeds.clone()))],
            entities: false,
            rules: None,
            config,
        }
    }

    pub async fn bootstrap(&self) -> Cluster {
        let cluster = Cluster::bootstrap_with(self.parts(1)).await.unwrap();
        cluster.wait_ready(secs(20)).await.unwrap();
        cluster
    }

    pub async fn start(&self, node: u32) -> Result<Cluster, ClusterError> {
        let cluster = Cluster::start_with(self.parts(node)).await?;
        cluster.wait_ready(secs(20)).await?;
        Ok(cluster)
    }

    /// Returns a builder for the entity runtime of a cluster member.
    pub fn entities(&self, cluster: &Cluster) -> NodeBuilder {
        let dir = self.data(cluster.me().node.0).join("entities");
        std::fs::create_dir_all(&dir).unwrap();
        Node::builder(dir).cluster(cluster)
    }

    /// Starts a cluster of `nodes` nodes and waits until all are ready and every group has settled.
    pub async fn cluster(&self, nodes: u32) -> Vec<Cluster> {
        let mut all = vec![self.bootstrap().await];
        for node in 2..=nodes {
            all.push(self.start(node).await.unwrap());
        }
        self.settled(nodes.min(3) as usize).await;
        all
    }

    /// Waits until every group has a leader and `voters` voters, all of them up.
    pub async fn settled(&self, voters: usize) {
        self.until("the groups to settle", || {
            let groups = self.world.groups();
            groups.iter().all(|group| {
                let up = |member: &Member| self.network.is_up(*member);
                group.voters.len() == voters
                    && group.voters.iter().all(up)
                    && group.leader.is_some_and(|leader| up(&leader))
            })
        })
        .await;
    }

    /// Returns how many shards a member leads.
    pub fn led(&self, member: Member) -> usize {
        self.world.groups().iter().filter(|group| group.leader == Some(member)).count()
    }

    /// Returns in how many shards a member votes.
    pub fn kept(&self, member: Member) -> usize {
        self.world.groups().iter().filter(|group| group.voters.contains(&member)).count()
    }

    pub async fn until(&self, what: &str, done: impl Fn() -> bool) {
        for _ in 0..6_000 {
            if done() {
                return;
            }
            sleep(millis(10)).await;
        }
        panic!("timed out waiting for {what}: {:#?}", self.world.groups());
    }
}

/// Waits until nothing is left to move.
pub async fn balanced(cluster: &Cluster) {
    for _ in 0..600 {
        let plan = cluster.plan().await.expect("the cluster should have a leader");
        if plan.moves.is_empty() && plan.unknown.is_empty() {
            return;
        }
        sleep(millis(100)).await;
    }
    panic!("the cluster did not become balanced: {:?}", cluster.plan().await);
}

pub fn address(node: u32) -> String {
    format!("node-{node}.test:7400")
}

pub fn wipe(dir: &Path) {
    std::fs::remove_dir_all(dir).unwrap();
}

/// Starts a settled cluster in a new place.
pub async fn new_cluster(shards: u16, nodes: u32) -> (Place, Vec<Cluster>) {
    let place = Place::new(shards);
    let clusters = place.cluster(nodes).await;
    (place, clusters)
}

/// Like [`new_cluster`], but also waits until nothing is left to move.
pub async fn balanced_cluster(shards: u16, nodes: u32) -> (Place, Vec<Cluster>) {
    let (place, clusters) = new_cluster(shards, nodes).await;
    balanced(&clusters[0]).await;
    (place, clusters)
}

/// Forms a cluster on node 1, and adds each other node once the previous one is ready.
pub async fn start_all(nodes: u32, parts: impl Fn(u32) -> ClusterComponents) -> Vec<Cluster> {
    let mut clusters = vec![Cluster::bootstrap_with(parts(1)).await.unwrap()];
    for node in 2..=nodes {
        let cluster = Cluster::start_with(parts(node)).await.unwrap();
        cluster.wait_ready(secs(20)).await.unwrap();
        clusters.push(cluster);
    }
    clusters
}

pub async fn stop_all(clusters: Vec<Cluster>) {
    for cluster in clusters {
        cluster.shutdown().await;
    }
}
