//! One deployment: the original nodes, or a restored copy.

use std::{
    collections::BTreeMap,
    fmt::Display,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use duractor::{Env, Node, NodeBuilder, config::Config};
use duractor_backup::Backup;
use duractor_journal::NodeId;
use tokio::time::{Instant, sleep};

use super::{entities, run::Run, store::Bucket};
use crate::simulator::{
    disk::DiskFaults,
    machines::{Boot, Machines, Process, Site, is_fully_replicated},
    network::{NetConfig, SimNetwork},
    report::{Checked, violated},
    rng::Rng,
};

/// Invariant V: the time limit for each step of a recovery once all faults are healed.
pub(super) const RECOVERY: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A time limit beyond those of the commands themselves.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct World {
    pub(super) run: Arc<Run>,
    /// Where the nodes back up to, if they do.
    bucket: Option<Arc<Bucket>>,
    machines: Machines,
    is_finished: AtomicBool,
}

impl World {
    /// Creates machines with empty disks.
    pub(super) fn new(
        run: &Arc<Run>,
        nodes: u32,
        bucket: Option<Arc<Bucket>>,
        rng: &mut Rng,
    ) -> Arc<Self> {
        let disk = DiskFaults { unordered_names: rng.chance(0.5), ..DiskFaults::default() };
        let machines = Machines::new(nodes, NetConfig::default(), &disk, rng);
        machines.nodes.values().for_each(|place| place.sim().advance_wall_clock(run.elapsed()));
        Arc::new(Self { run: run.clone(), bucket, machines, is_finished: AtomicBool::new(false) })
    }

    pub(super) fn ids(&self) -> Vec<NodeId> {
        self.machines.nodes.keys().copied().collect()
    }

    pub(super) fn any_node(&self, rng: &mut Rng) -> NodeId {
        NodeId(1 + rng.index(self.machines.nodes.len()) as u32)
    }

    pub(super) fn leader(&self) -> Option<Arc<Process>> {
        let nodes = self.ids().into_iter().filter_map(|id| self.process(id));
        nodes.filter(|(_, node)| node.leader().is_leader()).map(|(process, _)| process).next()
    }

    /// Returns whether all nodes are up, and all shards have their replicas.
    pub(super) fn is_whole(&self) -> bool {
        match self.is_standalone() {
            true => self.process(NodeId(1)).is_some(),
            false => is_fully_replicated(self, self.run.plan.shards),
        }
    }

    /// Makes a call on a node.
    pub(super) async fn on<T: Send, E: Display + Send, F>(
        &self,
        id: NodeId,
        call: impl FnOnce(Arc<Node>) -> F,
    ) -> Result<T, String>
    where
        F: Future<Output = Result<T, E>> + Send,
    {
        let (process, node) = self.process(id).ok_or_else(|| format!("node {id} is down"))?;
        let reply = self.call(&process, CALL_TIMEOUT, call(node)).await;
        reply.ok_or_else(|| format!("node {id} does not reply"))?.map_err(|it| it.to_string())
    }

    /// Repeats an attempt until it succeeds, or [`RECOVERY`] has passed.
    pub(super) async fn eventually<T>(
        &self,
        what: &str,
        mut attempt: impl AsyncFnMut() -> Result<T, String>,
    ) -> Checked<T> {
        let until = Instant::now() + RECOVERY;
        loop {
            self.run.notes().report.violation.clone().map_or(Ok(()), Err)?;
            match attempt().await {
                Ok(done) => return Ok(done),
                Err(error) if Instant::now() > until => {
                    return violated(format!("V: timed out waiting for {what}: {error}"));
                }
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    pub(super) async fn until_whole(&self) -> Checked {
        let problems = || {
            let clusters = self.processes().into_iter().filter_map(|process| process.up().cluster);
            let problems = clusters.map(|cluster| (cluster.me().node, cluster.status().problems));
            format!("{:?}", problems.collect::<BTreeMap<_, _>>())
        };
        let is_whole = async || self.is_whole().then_some(()).ok_or_else(problems);
        self.eventually("all nodes and replicas", is_whole).await
    }

    /// Stops all nodes, and adds the hashes of their disks and their network to the trace.
    pub(super) async fn finish(&self) {
        self.is_finished.store(true, Ordering::Relaxed);
        self.run.notes().trace.mix(self.machines.net.trace_hash());
        for place in self.machines.nodes.values() {
            self.run.notes().trace.mix(place.sim().disk().trace_hash());
        }
        self.close().await;
    }
}

impl Site for World {
    fn machines(&self) -> &Machines {
        &self.machines
    }

    fn log_step(&self, mark: u64, text: impl FnOnce() -> String) {
        self.run.log_step(mark, text);
    }

    fn violated(&self, what: String) {
        self.run.violated(what);
    }

    fn start_failed(&self) {
        self.run.count("starts_failed");
    }

    fn disk_unusable(self: &Arc<Self>, process: &Process, what: String) {
        if !process.is_dead() {
            self.violated(what);
        }
    }

    fn stopped(&self, _: Boot) {}

    fn restart_after(self: &Arc<Self>, id: NodeId, ms: u64) {
        let world = self.clone();
        tokio::spawn(async move {
            sleep(Duration::from_millis(ms)).await;
            if !world.is_finished.load(Ordering::Relaxed) {
                world.start(id, false);
            }
        });
    }

    fn is_standalone(&self) -> bool {
        self.machines.nodes.len() == 1
    }

    fn config(&self, id: NodeId) -> Vec<(&'static str, String)> {
        vec![
            ("node.number", id.0.to_string()),
            ("node.data_dir", "/data".into()),
            ("cluster.name", "simulated".into()),
            ("cluster.shards", self.run.plan.shards.to_string()),
            ("net.listen", SimNetwork::address(id)),
            ("discovery.seeds", self.machines.addresses().join(",")),
            // Twice the defaults, because idle cluster activity dominates the cost of a run.
            ("timing.heartbeat_ms", "100".into()),
            ("timing.election_min_ms", "300".into()),
            ("timing.election_max_ms", "600".into()),
            ("timing.settle_ms", "300".into()),
            ("timing.peer_timeout_ms", "250".into()),
            ("timing.join_timeout_ms", "5000".into()),
            ("timing.operation_timeout_ms", "5000".into()),
            ("log.segment_bytes", self.run.plan.segment_bytes.to_string()),
        ]
    }

    fn adjust(&self, config: &mut Config, env: &Env) {
        if let Some(keyring) = self.run.keyring(env) {
            config.encryption.set_keyring(keyring);
        }
    }

    fn host(self: &Arc<Self>, builder: NodeBuilder, _: &Process) -> NodeBuilder {
        entities::register(builder, self.run.plan.settings())
    }

    fn started(&self, process: &Process) {
        let up = self.process(process.node).filter(|(it, _)| it.boot == process.boot);
        if let (Some(bucket), Some((process, node))) = (&self.bucket, up) {
            let location = bucket.location(node.env().clone(), Some(process));
            drop(Backup::start(&node, location, &self.run.plan.backup));
        }
    }
}
