//! What the `backup` and `projections` scenarios share: calls, waits and faults on a standalone
//! node or a cluster.

use std::{collections::BTreeMap, fmt::Display, sync::Arc, time::Duration};

use duractor::Node;
use duractor_journal::{NodeId, ShardId};
use tokio::time::{Instant, sleep};

use crate::{
    simulator::splits,
    simulator::{
        machines::{Site, is_fully_replicated},
        network::SimNetwork,
        report::{Checked, violated},
        rng::Rng,
    },
};

/// Invariant V: the time limit for each step of a recovery once all faults are healed.
pub(super) const RECOVERY: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A time limit beyond those of the commands themselves.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A set of machines that run complete nodes.
pub(super) trait Deployment: Site {
    fn shards(&self) -> u16;

    /// Increments a counter of the report.
    fn count(&self, what: &'static str);

    /// Fails if a violation has been recorded.
    fn check(&self) -> Checked;

    /// Returns the configuration that does not depend on the scenario.
    fn base_config(&self, id: NodeId) -> Vec<(&'static str, String)> {
        vec![
            ("node.number", id.0.to_string()),
            ("node.data_dir", "/data".into()),
            ("cluster.name", "simulated".into()),
            ("cluster.shards", self.shards().to_string()),
            ("net.listen", SimNetwork::address(id)),
            ("discovery.seeds", self.machines().addresses().join(",")),
            // Twice the defaults, because idle cluster activity dominates the cost of a run.
            ("timing.heartbeat_ms", "100".into()),
            ("timing.election_min_ms", "300".into()),
            ("timing.election_max_ms", "600".into()),
            ("timing.settle_ms", "300".into()),
            ("timing.peer_timeout_ms", "250".into()),
            ("timing.join_timeout_ms", "5000".into()),
            ("timing.operation_timeout_ms", "5000".into()),
        ]
    }

    fn any_shard(&self, rng: &mut Rng) -> ShardId {
        ShardId(rng.below(splits::shard_map(self, self.shards()).count().into()) as u16)
    }

    /// Splits some shards during the load, if there is a seed for that.
    fn split_some(
        self: &Arc<Self>,
        seed: Option<u64>,
        load_ms: u64,
    ) -> impl Future<Output = ()> + Send + 'static {
        let site = self.clone();
        async move {
            let Some(seed) = seed.filter(|_| !site.is_standalone()) else { return };
            for _ in 0..splits::split_some(site.clone(), seed, load_ms).await {
                site.count("splits");
            }
        }
    }

    fn ids(&self) -> Vec<NodeId> {
        self.machines().nodes.keys().copied().collect()
    }

    fn any_node(&self, rng: &mut Rng) -> NodeId {
        NodeId(1 + rng.index(self.machines().nodes.len()) as u32)
    }

    fn other_than(&self, node: NodeId, rng: &mut Rng) -> NodeId {
        let ids = self.ids();
        ids[(node.0 as usize + rng.index(ids.len() - 1)) % ids.len()]
    }

    /// Returns whether all nodes are up, and all shards have their replicas.
    fn is_whole(&self) -> bool {
        match self.is_standalone() {
            true => self.process(NodeId(1)).is_some(),
            false => is_fully_replicated(self, self.shards()),
        }
    }

    /// Makes a call on a node.
    fn on<T: Send, E: Display + Send, F>(
        &self,
        id: NodeId,
        call: impl FnOnce(Arc<Node>) -> F + Send,
    ) -> impl Future<Output = Result<T, String>> + Send
    where
        F: Future<Output = Result<T, E>> + Send,
    {
        async move {
            let (process, node) = self.process(id).ok_or_else(|| format!("node {id} is down"))?;
            let reply = self.call(&process, CALL_TIMEOUT, call(node)).await;
            reply.ok_or_else(|| format!("node {id} does not reply"))?.map_err(|it| it.to_string())
        }
    }

    /// Repeats an attempt until it succeeds, or [`RECOVERY`] has passed.
    async fn eventually<T>(
        &self,
        what: &str,
        mut attempt: impl AsyncFnMut() -> Result<T, String>,
    ) -> Checked<T> {
        let until = Instant::now() + RECOVERY;
        loop {
            self.check()?;
            match attempt().await {
                Ok(done) => return Ok(done),
                Err(error) if Instant::now() > until => {
                    return violated(format!("V: timed out waiting for {what}: {error}"));
                }
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Starts nodes, of which node 1 forms the cluster, and waits until they accept commands.
    async fn found(self: &Arc<Self>, founders: &[NodeId]) -> Checked {
        founders.iter().for_each(|id| self.start(*id, *id == NodeId(1)));
        let are_up = async || {
            let down = founders.iter().find(|id| self.process(**id).is_none());
            down.map_or(Ok(()), |id| Err(format!("node {id} is down")))
        };
        self.eventually("the nodes to start", are_up).await
    }

    async fn until_whole(&self) -> Checked {
        let problems = || {
            let clusters = self.processes().into_iter().filter_map(|process| process.up().cluster);
            let problems = clusters.map(|cluster| (cluster.me().node, cluster.status().problems));
            format!("{:?}", problems.collect::<BTreeMap<_, _>>())
        };
        let is_whole = async || self.is_whole().then_some(()).ok_or_else(problems);
        self.eventually("all nodes and replicas", is_whole).await
    }

    /// Shuts a node down gracefully in the background, and starts it again after `away_ms`.
    fn restart(self: &Arc<Self>, node: NodeId, away_ms: u64) {
        let site = self.clone();
        tokio::spawn(async move {
            site.shut_down(node).await;
            site.restart_after(node, away_ms);
        });
    }

    /// Separates a node from another one for a while, or from all others.
    fn partition(&self, node: NodeId, only: Option<NodeId>, ms: u64) {
        let others = only.map_or_else(|| self.ids(), |other| vec![other]);
        let others = others.into_iter().filter(|other| *other != node);
        let links: Vec<_> = others.flat_map(|other| [(node, other), (other, node)]).collect();
        let net = self.machines().net.clone();
        links.iter().for_each(|(from, to)| net.cut(*from, *to));
        tokio::spawn(async move {
            sleep(Duration::from_millis(ms)).await;
            links.iter().for_each(|(from, to)| net.restore_link(*from, *to));
        });
    }

    /// Asks all nodes to hand a shard over. Only its owner can.
    fn hand_over(self: &Arc<Self>, shard: ShardId, to: NodeId) {
        for process in self.processes().into_iter().filter(|process| process.node != to) {
            let Some(cluster) = process.up().cluster else { continue };
            let site = self.clone();
            tokio::spawn(async move {
                let moved = cluster.hand_over(shard, to);
                if let Some(Ok(())) = site.call(&process, Duration::from_secs(5), moved).await {
                    site.count("shards_handed_over");
                }
            });
        }
    }
}
