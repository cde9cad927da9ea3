//! Trials of the replicated journal: load, faults, healing and verification.

use super::load::Load;
use crate::{
    faults::Fault,
    order::{Image, Order},
    prelude::*,
    streams::{ReadStream, Streams},
    trials::{Fixture, Results, cluster_setup},
};

/// Timeout after healing for every entity to accept writes again.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for a replica to receive and read all committed entries.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// A cluster that is reused for several trials, and its expected contents.
pub(crate) struct JournalCluster {
    cluster: Arc<Cluster>,
    client: Arc<Client>,
    rng: Rng,
    streams: Streams,
}

impl Fixture for JournalCluster {
    const DIR: &str = "cluster";

    async fn start(args: &Args, dir: &Path, rng: &mut Rng) -> Result<Self> {
        let mut rng = rng.fork();
        let setup = cluster_setup(args, dir, &mut rng)?;
        let cluster = Cluster::start(setup).await?;
        let client = Arc::new(Client::new(cluster.clone()));
        Ok(Self { cluster, client, rng, streams: Streams::new() })
    }

    async fn trial(&mut self, _: &Args, run: u32, _: &mut Rng, results: &mut Results) -> Result {
        results.replicas_equal.get_or_insert(true);
        let shards = self.cluster.setup().shards;
        let load = Load::start(&self.client, shards, run, &mut self.rng);
        sleep(Duration::from_millis(self.rng.below(150))).await;
        let leader = self.client.leader(self.rng.below(u64::from(shards)) as u16);
        let fault = Fault::choose(self.cluster.setup().nodes, leader, &mut self.rng);
        *results.faults.entry(fault.name()).or_default() += 1;
        let injected = fault.inject(&self.cluster, &mut self.rng).await;
        let healed = Instant::now();
        let (printed, errors) = load.finish(RECOVERY_TIMEOUT).await?;
        results.slowest = results.slowest.max(healed.elapsed());
        self.streams.printed(&printed, &mut results.findings);
        let after = |failure: Failure| format!("after {fault:?}: {failure}");
        injected.map_err(after)?;
        if let Some(error) = errors.first() {
            return Err(after(error.as_str().into()).into());
        }
        self.verify(run, results).await.map_err(|failure| after(failure).into())
    }

    fn cluster(&self) -> Option<&Cluster> {
        Some(&self.cluster)
    }
}

impl JournalCluster {
    /// Compares a random replica with the model, and all replicas with each other.
    async fn verify(&mut self, run: u32, results: &mut Results) -> Result {
        let findings = &mut results.findings;
        let nodes: Vec<u32> = self.cluster.nodes().collect();
        let whole = nodes[self.rng.index(nodes.len())];
        let reading = nodes.iter().map(|node| self.read(*node, *node == whole));
        let images = futures_util::future::try_join_all(reading).await?;
        let differing = images.iter().any(|image| image.digests != images[0].digests);
        for (node, image) in nodes.iter().zip(&images) {
            for wrong in &image.wrong {
                findings.other(|| format!("node {node}: {wrong}"));
            }
            if *node == whole && !differing {
                self.streams.compare(run, &streams(image), findings);
            }
        }
        if differing {
            results.replicas_equal = Some(false);
            for node in nodes {
                let image = self.read(node, true).await?;
                findings.other(|| format!("node {node} differs: {}", digests(&image)));
                self.streams.clone().compare(run, &streams(&image), findings);
            }
        }
        Ok(())
    }

    /// Reads a replica once it has caught up. Retries because a node that just recovered may have
    /// to find the leader first.
    async fn read(&self, node: u32, whole: bool) -> Result<Image> {
        let request = Request::Own(serde_json::to_value(Order::Read { whole })?);
        let child = self.cluster.running(node)?;
        let read = async || child.call::<Image>(&request, READ_TIMEOUT).await;
        Ok(poll(READ_TIMEOUT, read)
            .await
            .map_err(|error| format!("reading node {node}: {error}"))?)
    }
}

fn streams(image: &Image) -> Vec<ReadStream> {
    image.streams.iter().map(ReadStream::from).collect()
}

/// Formats a short digest of each entity for display.
fn digests(image: &Image) -> String {
    let digest = |(number, digest): (usize, &u64)| format!("{number}: {:04x}", digest & 0xffff);
    image.digests.iter().enumerate().map(digest).collect::<Vec<_>>().join(" ")
}
