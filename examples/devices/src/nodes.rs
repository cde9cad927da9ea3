//! Startup of a single node or a cluster in this process.

use std::{net::SocketAddr, path::Path, time::Duration};

use duractor::{
    EntityRef, Env, Node,
    cluster::Cluster,
    config::{Config, Loader},
};
use tokio::time::{Instant, sleep};

use crate::device::Devices;

/// Error type of this program. Every error ends up being printed as a message.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Timeout for a cluster to become ready and fully replicated.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The running nodes. Commands are sent through the first.
pub struct Nodes {
    nodes: Vec<Node>,
    clusters: Vec<Cluster>,
}

impl Nodes {
    /// Starts a single node in `dir` or, if `addresses` is not empty, a cluster over plain TCP
    /// with one node per address. `fresh` means that the directory is empty.
    ///
    /// # Errors
    ///
    /// Returns an error if a directory or an address is in use, or if the cluster is not ready
    /// within a minute.
    pub async fn start(
        dir: &Path,
        addresses: &[SocketAddr],
        fresh: bool,
        devices: &Devices,
    ) -> Result<Self, Failure> {
        let mut all = Self { nodes: Vec::new(), clusters: Vec::new() };
        if addresses.is_empty() {
            all.nodes.push(Node::builder(dir).register(devices.clone()).start().await?);
            return Ok(all);
        }
        for number in 1..=addresses.len() {
            let config = config(dir, addresses, number)?;
            let cluster = match fresh && number == 1 {
                true => Cluster::bootstrap(config, Env::production()).await?,
                false => Cluster::start(config, Env::production()).await?,
            };
            all.clusters.push(cluster);
            // A new node joins a running one, whereas restarted nodes need each other to become
            // ready.
            if fresh {
                all.add(dir, devices).await?;
            }
        }
        while all.nodes.len() < all.clusters.len() {
            all.add(dir, devices).await?;
        }
        all.wait_replicated().await?;
        Ok(all)
    }

    async fn add(&mut self, dir: &Path, devices: &Devices) -> Result<(), Failure> {
        let cluster = &self.clusters[self.nodes.len()];
        let builder = Node::builder(data(dir, self.nodes.len() + 1)).cluster(cluster);
        // Start before the cluster is ready, because other nodes may send commands as soon as this
        // one is linked.
        self.nodes.push(builder.register(devices.clone()).start().await?);
        cluster.wait_ready(READY_TIMEOUT).await?;
        Ok(())
    }

    async fn wait_replicated(&self) -> Result<(), Failure> {
        let deadline = Instant::now() + READY_TIMEOUT;
        let everywhere = |cluster: &Cluster| {
            let groups = cluster.status().groups;
            let all = groups.iter().all(|group| group.voters.len() == self.clusters.len());
            groups.len() == usize::from(cluster.groups().shards()) && all
        };
        while !self.clusters.iter().all(everywhere) {
            if Instant::now() > deadline {
                return Err("timed out waiting for every node to replicate all shards".into());
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns a reference, through the first node, to the device with this number.
    ///
    /// # Errors
    ///
    /// No error is expected, because the kind is registered and its keys are valid.
    pub fn device(&self, number: usize) -> Result<EntityRef<Devices>, Failure> {
        Ok(self.nodes[0].entity(&format!("device-{number}"))?)
    }

    /// Returns whether the nodes form a cluster.
    #[must_use]
    pub fn is_cluster(&self) -> bool {
        !self.clusters.is_empty()
    }

    /// Returns the number of devices in memory across all nodes.
    ///
    /// # Errors
    ///
    /// No error is expected, because the kind is registered.
    pub fn active(&self) -> Result<usize, Failure> {
        let counts = self.nodes.iter().map(|node| Ok(node.active_entity_count::<Devices>()?));
        counts.sum()
    }

    /// Finishes the accepted commands and stops all nodes.
    pub async fn stop(self) {
        for node in &self.nodes {
            node.shutdown().await;
        }
        for cluster in &self.clusters {
            cluster.shutdown().await;
        }
    }
}

fn data(dir: &Path, number: usize) -> std::path::PathBuf {
    dir.join(format!("node{number}"))
}

fn config(dir: &Path, addresses: &[SocketAddr], number: usize) -> Result<Config, Failure> {
    let seeds: Vec<_> = addresses.iter().map(SocketAddr::to_string).collect();
    let config = Loader::new()
        .set("node.number", number.to_string())
        .set("node.data_dir", data(dir, number).display().to_string())
        .set("cluster.name", "devices")
        .set("net.listen", seeds[number - 1].as_str())
        .set("net.insecure", "true")
        .set("cluster.hand_over_ms", "0")
        .set("discovery.seeds", seeds.join(","))
        .load()?;
    Ok(config)
}
