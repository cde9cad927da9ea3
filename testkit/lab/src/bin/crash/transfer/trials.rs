//! Trials of transfers: load, faults, healing and verification.

use super::{
    counter,
    load::{Bank, Counts, Load, ask},
};
use crate::{
    faults::Fault,
    prelude::*,
    transfer_order::Order,
    trials::{Fixture, Results, cluster_setup},
};

/// Timeout after healing for transfers to succeed and all purses to be unlocked.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for reading a purse.
const LIST_MS: u64 = 2_000;

/// A cluster that is reused for several trials, and its record of transfers.
pub(crate) struct TransferCluster {
    bank: Arc<Bank>,
    rng: Rng,
    /// Number of acknowledged transfers that the results already include.
    acked: u64,
}

impl Fixture for TransferCluster {
    const DIR: &str = "cluster";

    async fn start(args: &Args, dir: &Path, rng: &mut Rng) -> Result<Self> {
        let mut rng = rng.fork();
        let mut setup = cluster_setup(args, dir, &mut rng)?;
        if args.plant.is_none() && rng.chance(0.5) {
            setup.whole = Some(Vec::new());
        }
        let cluster = Cluster::start(setup).await?;
        let (book, purses) = (Book::default(), 3 + rng.index(6));
        let (counter, counts) = (dir.join("counter"), Counts::default());
        let bank = Arc::new(Bank { cluster, book, purses, counter, counts });
        Ok(Self { bank, rng, acked: 0 })
    }

    async fn trial(&mut self, _: &Args, _: u32, _: &mut Rng, results: &mut Results) -> Result {
        let outcome = self.inject_and_verify(results).await;
        let acked = self.bank.book.counts().1;
        results.findings.acked += acked - self.acked;
        self.acked = acked;
        outcome
    }

    fn cluster(&self) -> Option<&Cluster> {
        Some(&self.bank.cluster)
    }
}

impl TransferCluster {
    /// Injects a fault under load, and verifies the cluster once it has healed.
    async fn inject_and_verify(&mut self, results: &mut Results) -> Result {
        let cluster = self.bank.cluster.clone();
        let load = Load::start(&self.bank, &mut self.rng);
        sleep(Duration::from_millis(100 + self.rng.below(300))).await;
        let shard = self.rng.below(u64::from(cluster.setup().shards)) as u16;
        let leader = cluster.leader(shard).await.map_or(1, |(leader, _)| leader);
        let (nodes, whole) = (cluster.setup().nodes, cluster.setup().whole.is_some());
        let fault = match whole {
            true => Fault::choose_whole(nodes, leader, &mut self.rng),
            false => Fault::choose(nodes, leader, &mut self.rng),
        };
        *results.faults.entry(fault.name()).or_default() += 1;
        let injected = fault.inject(&cluster, &mut self.rng).await;
        let healed = Instant::now();
        let wrong = load.finish(RECOVERY_TIMEOUT).await?;
        let after = |failure: Failure| format!("after {fault:?}: {failure}");
        injected.map_err(after)?;
        if let Some(wrong) = wrong.first() {
            return Err(after(wrong.as_str().into()).into());
        }
        self.verify(healed + RECOVERY_TIMEOUT).await.map_err(after)?;
        results.slowest = results.slowest.max(healed.elapsed());
        Ok(())
    }

    /// Reads each purse through a random node and compares them with the recorded transfers.
    async fn verify(&mut self, end: Instant) -> Result {
        let nodes: Vec<u32> = self.bank.cluster.nodes().collect();
        let mut purses = Vec::new();
        for purse in 0..self.bank.purses {
            purses.push(loop {
                let node = nodes[self.rng.index(nodes.len())];
                let order = Order::List { purse, timeout_ms: LIST_MS };
                match ask(&self.bank.cluster, node, order, LIST_MS).await {
                    Ok(shifts) => break shifts,
                    Err(error) if Instant::now() > end => {
                        return Err(format!("purse {purse} cannot be read: {error}").into());
                    }
                    Err(_) => sleep(Duration::from_millis(20)).await,
                }
            });
        }
        self.bank.book.check(&purses)?;
        let Counts { acked, unknown } = &self.bank.counts;
        counter::check(&self.bank.counter, acked.load(Relaxed), unknown.load(Relaxed))?;
        Ok(())
    }
}
