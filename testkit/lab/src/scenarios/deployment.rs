//! What the `everything` and `projections` scenarios share: calls, waits and faults on a standalone
//! node or a cluster.

use std::fmt::Display;

use duractor::testing::replace_marks;
use duractor_testkit::__private::machines::is_fully_replicated;

use super::seed::simulate;
use crate::scenarios::prelude::*;

/// Invariant V: the time limit for each step of a recovery once all faults are healed.
pub(super) const RECOVERY: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A time limit beyond those of the commands themselves.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A fault that both scenarios inject into one node.
#[derive(Clone, Copy)]
pub(crate) enum NodeFault {
    Crash,
    Restart,
    SlowDisk,
    /// Separates the node from this other one, or from all others.
    Partition(Option<NodeId>),
    Freeze,
    /// Hands a random shard over to the node.
    HandOver,
    LostDisk,
}

impl NodeFault {
    fn name(self) -> &'static str {
        match self {
            Self::Crash => "crash",
            Self::Restart => "restart",
            Self::SlowDisk => "disk_slow",
            Self::Partition(_) => "partition",
            Self::Freeze => "freeze",
            Self::HandOver => "hand_over",
            Self::LostDisk => "disk_replaced",
        }
    }
}

/// Like [`simulate`], and counts the coverage marks. The scenario returns its records and the
/// result of its own checks.
pub(super) fn simulate_with_marks(
    seed: u64,
    scenario: impl AsyncFnOnce(&mut Rng) -> (Report, Checked),
) -> Report {
    replace_marks(Some(BTreeMap::new()));
    let mut report = simulate(seed, async |mut rng| {
        let (mut report, checked) = scenario(&mut rng).await;
        report.violation = report.violation.or(checked.err());
        report
    });
    report.counts.extend(replace_marks(None).unwrap_or_default());
    report
}

/// A set of machines that run complete nodes.
pub(crate) trait Deployment: Site {
    fn shards(&self) -> u16;

    /// Returns the configuration that does not depend on the scenario.
    fn base_config(&self, id: NodeId, segment_bytes: u64) -> Vec<(&'static str, String)> {
        let mut config = self.machines().config(id, self.shards());
        config.push(Machines::state_replicas(self.shards()));
        config.extend([
            // Twice the defaults, because idle cluster activity dominates the cost of a run.
            ("timing.heartbeat_ms", "100".into()),
            ("timing.election_min_ms", "300".into()),
            ("timing.election_max_ms", "600".into()),
            ("timing.peer_timeout_ms", "250".into()),
            ("timing.join_timeout_ms", "5000".into()),
            ("log.segment_bytes", segment_bytes.to_string()),
        ]);
        config
    }

    fn any_shard(&self, rng: &mut Rng) -> ShardId {
        ShardId(rng.below(shard_map(self, self.shards()).count().into()) as u16)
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
            for _ in 0..split_some(site.clone(), seed, load_ms).await {
                site.count("splits");
            }
        }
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
            self.recorder().check()?;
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
            let problems =
                self.clusters().map(|cluster| (cluster.me().node, cluster.status().problems));
            format!("{:?}", problems.collect::<BTreeMap<_, _>>())
        };
        // A node that is shutting down still has its replicas.
        let is_steady = || !self.processes().iter().any(|it| it.is_stopping());
        let is_whole = async || (self.is_whole() && is_steady()).then_some(()).ok_or_else(problems);
        self.eventually("all nodes and replicas", is_whole).await
    }

    /// Stops all nodes, and adds the hashes of their disks and their network to the trace.
    async fn finish(&self) {
        self.recorder().mix(self.machines().net.trace_hash());
        for place in self.machines().nodes.values() {
            self.recorder().mix(place.sim().disk().trace_hash());
        }
        self.close().await;
    }

    /// Injects a fault into a node, and records it. A node that stops or freezes is away for
    /// `away_ms`.
    fn inject(self: &Arc<Self>, fault: NodeFault, node: NodeId, away_ms: u64, rng: &mut Rng) {
        match fault {
            NodeFault::Crash => {
                self.stop(node, if rng.chance(0.3) { Stop::Killed } else { Stop::Crashed });
                self.restart_after(node, away_ms);
            }
            NodeFault::Restart => self.restart(node, away_ms),
            NodeFault::SlowDisk => {
                self.place(node).sim().stall(Duration::from_millis(rng.below(300)))
            }
            NodeFault::Partition(only) => self.partition(node, only, rng.below(1_500)),
            NodeFault::Freeze => self.freeze(node, away_ms),
            NodeFault::HandOver => self.hand_over(self.any_shard(rng), node),
            NodeFault::LostDisk => {
                self.stop(node, Stop::Crashed);
                self.replace_disk(node);
                self.restart_after(node, away_ms);
            }
        }
        self.record_fault(fault.name(), node);
    }

    fn record_fault(&self, kind: &'static str, node: NodeId) {
        self.log_step(40, || format!("{kind}, with node {node}"));
        self.fault(kind);
    }

    /// Separates a node from another one for a while, or from all others.
    fn partition(&self, node: NodeId, only: Option<NodeId>, ms: u64) {
        let others = only.map_or_else(|| self.ids(), |other| vec![other]);
        let others = others.into_iter().filter(|other| *other != node);
        let links: Vec<_> = others.flat_map(|other| [(node, other), (other, node)]).collect();
        let net = self.machines().net.clone();
        links.iter().for_each(|(from, to)| net.cut(*from, *to));
        let heals = self.machines().heals.clone();
        let before = heals.load(Ordering::Relaxed);
        tokio::spawn(async move {
            sleep(Duration::from_millis(ms)).await;
            // Once this partition has been healed, the links may belong to a later one.
            if heals.load(Ordering::Relaxed) == before {
                links.iter().for_each(|(from, to)| net.restore_link(*from, *to));
            }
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
