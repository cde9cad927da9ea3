//! The machines of a run, and the checks of what their disks hold.

use duractor_journal::transport::Channel;

use crate::scenarios::prelude::*;

pub(super) const SHARDS: u16 = 2;

/// The parameters of a seed.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) nodes: u32,
    /// The value of `cluster.bootstrap_expect`.
    pub(super) expect: u32,
    /// Whether the nodes are also started with `--bootstrap`.
    pub(super) flag: bool,
    /// Whether disks are wiped even if the cluster cannot recover. It then need not become ready.
    pub(super) reckless: bool,
    /// How long faults are injected.
    pub(super) faults_ms: u64,
}

/// What a run has observed.
#[derive(Default)]
pub(super) struct Notes {
    /// A node that expects one node more than the others.
    pub(super) misconfigured: Option<NodeId>,
    /// The id of the cluster that was formed.
    pub(super) formed: Option<u64>,
    /// The nodes that have stored that id at some time.
    stored: BTreeSet<NodeId>,
    /// Whether the cluster may have served a request.
    pub(super) served: bool,
}

pub(super) struct World {
    pub(super) plan: Plan,
    machines: Machines,
    recorder: Recorder,
    notes: Mutex<Notes>,
}

impl World {
    pub(super) fn new(rng: &mut Rng, trace: bool) -> Arc<Self> {
        let shapes = [(3, 3), (3, 3), (4, 3), (5, 3), (6, 3), (6, 3), (4, 2), (5, 5), (3, 1)];
        let (nodes, expect) = shapes[rng.index(shapes.len())];
        let (flag, reckless) = (rng.chance(0.2), rng.chance(0.5));
        let plan = Plan { nodes, expect, flag, reckless, faults_ms: 1_000 + rng.below(5_000) };
        let mut net = NetConfig::default();
        if rng.chance(0.3) {
            (net.loss, net.duplicate) = (NetConfig::draw_rate(rng), NetConfig::draw_rate(rng));
            net.channel = Some(Channel::Cluster);
        }
        let disk = DiskFaults { unordered_names: rng.chance(0.5), ..DiskFaults::default() };
        let machines = Machines::new(nodes, net, &disk, rng);
        let misconfigured = rng.chance(0.1).then(|| NodeId(1 + rng.below(nodes.into()) as u32));
        let notes = Notes { misconfigured, ..Notes::default() };
        let recorder = Recorder::new(trace).time_shift(8);
        Arc::new(Self { plan, machines, recorder, notes: Mutex::new(notes) })
    }

    pub(super) fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock()
    }

    /// Returns the cluster id that each disk holds durably.
    pub(super) fn holders(&self) -> BTreeMap<NodeId, u64> {
        let held = |id: NodeId| {
            let file = self.place(id).sim().disk().peek_durable(Path::new("/data/identity"))?;
            let line = file.split(|byte| *byte == b'\n').next()?;
            let identity: serde_json::Value = serde_json::from_slice(line).ok()?;
            Some((id, identity["cluster_id"].as_u64()?))
        };
        self.ids().into_iter().filter_map(held).collect()
    }

    /// Checks that at most one cluster id is ever stored.
    pub(super) fn check_disks(&self) {
        for (node, id) in self.holders() {
            let first = *self.notes().formed.get_or_insert(id);
            if id != first {
                self.violated(format!(
                    "a second cluster was formed: node {node} has id {id:016x}, not {first:016x}"
                ));
            }
            self.notes().stored.insert(node);
        }
    }

    /// Records that the only disk that held an unfinished cluster is gone.
    pub(super) fn forget_cluster(&self) {
        let mut notes = self.notes();
        notes.formed = None;
        notes.stored.clear();
    }

    /// Checks that all founders have stored the id, and that no shard has a single voter, at the
    /// first moment at which node 1 could acknowledge a write.
    fn check_first_start(&self, process: &Process) {
        self.check_disks();
        let Some(cluster) = process.up().cluster else { return };
        if process.node != NodeId(1) || std::mem::replace(&mut self.notes().served, true) {
            return;
        }
        let stored = self.notes().stored.clone();
        if let Some(node) = (1..=self.plan.expect).find(|node| !stored.contains(&NodeId(*node))) {
            self.violated(format!("the cluster started to serve before node {node} had joined"));
        }
        for group in (0..SHARDS).map(|shard| cluster.groups().group(ShardId(shard))) {
            if self.plan.expect > 1 && group.role == Role::Leader && group.voters.len() == 1 {
                self.violated(format!("A: {} started to serve with a single voter", group.shard));
            }
        }
    }
}

impl Site for World {
    fn machines(&self) -> &Machines {
        &self.machines
    }

    fn recorder(&self) -> &Recorder {
        &self.recorder
    }

    fn disk_unusable(self: &Arc<Self>, process: &Process, what: String) {
        if !process.is_dead() && !self.place(process.node).sim().disk().is_down() {
            self.violated(what);
        }
    }

    fn config(&self, id: NodeId) -> Vec<(&'static str, String)> {
        let expect = self.plan.expect + u32::from(self.notes().misconfigured == Some(id));
        let mut config = self.machines.config(id, SHARDS);
        config.extend([
            ("cluster.bootstrap_expect", expect.to_string()),
            ("timing.peer_timeout_ms", "250".into()),
            // A replica that discarded a torn tail would otherwise wait for a wiped disk.
            ("recovery.wait_ms", "5000".into()),
            ("log.segment_bytes", "16384".into()),
        ]);
        config
    }

    fn host(self: &Arc<Self>, builder: NodeBuilder, process: &Process) -> NodeBuilder {
        if !process.is_dead() {
            self.check_first_start(process);
        }
        builder
    }
}
