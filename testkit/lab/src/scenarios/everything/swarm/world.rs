//! One deployment: a standalone node or a cluster, such as a site or a restored copy.

use std::sync::{Weak, atomic::Ordering::Relaxed};

use duractor::{
    cluster::{Cluster, balance::Rules},
    config::{Config, Loader},
};
use duractor_backup::Backup;

use super::{
    super::{entities, errands, names::Name, plan::STANDALONE, run::Run, store::Bucket},
    Feature,
};
use crate::scenarios::{
    planting::{Simulator, is_planted},
    prelude::*,
    storage,
    threads::Threads,
};

/// What the operator sets up for a deployment. A change applies to the processes that start later.
#[derive(Clone, Default)]
pub(crate) struct Layout {
    /// The number of nodes, or [`STANDALONE`].
    pub(crate) nodes: u32,
    pub(crate) shards: u16,
    pub(crate) features: BTreeSet<Name>,
    /// Settings beyond the basic ones.
    pub(crate) config: BTreeMap<&'static str, String>,
    /// Settings that differ between the nodes.
    pub(crate) node_config: BTreeMap<NodeId, Vec<(&'static str, String)>>,
    pub(crate) net: NetConfig,
    /// The rules for moving leaderships by load, in place of the configured ones.
    pub(crate) rules: Option<Rules>,
    /// Where the nodes back up to.
    pub(crate) bucket: Option<Arc<Bucket>>,
    /// The number of the site that this is.
    pub(crate) site: Option<usize>,
    /// Whether this only holds a copy of the data, and takes no part in the work.
    pub(crate) is_scratch: bool,
}

impl Layout {
    pub(crate) fn new(nodes: u32, shards: u16, features: BTreeSet<Name>) -> Self {
        Self { nodes, shards, features, ..Self::default() }
    }
}

/// A deployment, and the number of times that it has been halted. An operator may then have taken
/// it back to an earlier state, so its fencing tokens are comparable only within an era.
pub(crate) type Era = (usize, u32);

pub(crate) struct World {
    pub(crate) run: Arc<Run>,
    pub(crate) number: usize,
    me: Weak<Self>,
    layout: Mutex<Layout>,
    features: Vec<(Name, Arc<dyn Feature>)>,
    machines: Machines,
    /// The archiver of each process.
    pub(crate) archivers: Mutex<BTreeMap<Boot, Backup>>,
    /// While a node is allowed to refuse to start, the errors of those that did.
    refusals: Mutex<Option<Vec<String>>>,
    /// Counts the calls, which go to the nodes in turn.
    pub(super) calls: AtomicU32,
    halts: AtomicU32,
    /// Set while all nodes are to lose power at the next acknowledgement.
    pub(super) crash_at_ack: Mutex<Option<Rng>>,
    /// Whether an operator is changing the members, so that no disk may be lost.
    pub(crate) is_changing: AtomicBool,
    /// Whether stopped nodes stay down, and no faults are injected.
    is_held: AtomicBool,
    is_finished: AtomicBool,
}

impl World {
    pub(crate) fn new(
        run: &Arc<Run>,
        number: usize,
        layout: Layout,
        features: Vec<(Name, Arc<dyn Feature>)>,
        rng: &mut Rng,
    ) -> Arc<Self> {
        let Layout { nodes, shards, features: names, config, .. } = &layout;
        let text =
            || format!("world {number}: {nodes} nodes, {shards} shards, {names:?}, {config:?}");
        run.recorder.log_step(91, text);
        let disk = DiskFaults { unordered_names: rng.chance(0.5), ..DiskFaults::draw_kind(rng) };
        // Only the end of a load heals a network, so a later deployment gets none of its faults.
        let has_faults = number == 0 || !run.is_ending() || layout.is_scratch;
        let net = if has_faults { layout.net.clone() } else { NetConfig::default() };
        let machines = Machines::new(layout.nodes.max(1), net, &disk, rng);
        for place in machines.nodes.values() {
            place.sim().advance_wall_clock(run.recorder.elapsed());
        }
        run.recorder.update(|report| report.lives += machines.nodes.len() as u64);
        Arc::new_cyclic(|me| Self {
            run: run.clone(),
            number,
            me: me.clone(),
            layout: Mutex::new(layout),
            features,
            machines,
            archivers: Mutex::default(),
            refusals: Mutex::default(),
            calls: AtomicU32::new(0),
            halts: AtomicU32::new(0),
            crash_at_ack: Mutex::default(),
            is_changing: AtomicBool::new(false),
            is_held: AtomicBool::new(true),
            is_finished: AtomicBool::new(false),
        })
    }

    pub(crate) fn layout(&self) -> MutexGuard<'_, Layout> {
        self.layout.lock()
    }

    pub(crate) fn has(&self, name: Name) -> bool {
        self.layout().features.contains(&name)
    }

    pub(crate) fn bucket(&self) -> Option<Arc<Bucket>> {
        self.layout().bucket.clone()
    }

    fn features(&self) -> impl Iterator<Item = &dyn Feature> {
        self.features.iter().filter(|(name, _)| self.has(*name)).map(|(_, feature)| &**feature)
    }

    /// Returns the configuration of a tool that runs beside the nodes.
    pub(crate) fn tool_config(&self) -> Checked<Config> {
        let values = self.config(super::FIRST).into_iter();
        let loaded =
            values.fold(Loader::new(), |loader, (key, value)| loader.set(key, value)).load();
        let mut config = loaded.map_err(|error| Violation(error.to_string()))?;
        self.features().for_each(|feature| feature.configure_tool(self, &mut config));
        Ok(config)
    }

    /// Returns the nodes that can accept commands.
    pub(crate) fn running(&self) -> Vec<Arc<Node>> {
        self.ids().into_iter().filter_map(|id| Some(self.process(id)?.1)).collect()
    }

    pub(crate) fn leader(&self) -> Option<Arc<Process>> {
        let nodes = self.ids().into_iter().filter_map(|id| self.process(id));
        nodes.filter(|(_, node)| node.leader().is_leader()).map(|(process, _)| process).next()
    }

    pub(crate) fn shards(&self) -> u16 {
        self.layout().shards
    }

    pub(crate) fn any_shard(&self, rng: &mut Rng) -> ShardId {
        ShardId(rng.below(shard_map(self, self.shards()).count().into()) as u16)
    }

    /// Picks another node, or the same one if it is the only one.
    pub(crate) fn other_than(&self, node: NodeId, rng: &mut Rng) -> NodeId {
        let ids = self.ids();
        ids[(node.0 as usize + rng.index(ids.len() - 1)) % ids.len()]
    }

    /// Returns whether the nodes' logs have three replicas, so that a disk can be lost.
    pub(crate) fn has_replicas(&self) -> bool {
        self.ids().len() >= 3 && !self.has(Name::Postgres)
    }

    pub(crate) fn era(&self) -> Era {
        (self.number, self.halts.load(Relaxed))
    }

    /// Starts a new deployment, which node 1 forms. Nodes after the third join after `late_ms`.
    pub(crate) async fn set_up(self: &Arc<Self>, late_ms: u64) -> Checked {
        let mut founders = self.ids();
        let late = founders.split_off(founders.len().min(3));
        if let Some(form) = self.features().find_map(|feature| feature.form(self)) {
            form.await?;
        }
        founders.iter().for_each(|id| self.start(*id, *id == super::FIRST));
        let are_up = async || {
            let down = founders.iter().find(|id| self.process(**id).is_none());
            down.map_or(Ok(()), |id| Err(format!("node {id} is down")))
        };
        self.eventually("the nodes to start", are_up).await?;
        late.iter().for_each(|id| self.restart_after(*id, late_ms));
        if late.is_empty() {
            self.until_whole().await?;
        }
        self.is_held.store(false, Relaxed);
        Ok(())
    }

    pub(crate) fn is_released(&self) -> bool {
        !self.is_held.load(Relaxed)
    }

    /// Kills all nodes, and keeps them down.
    pub(crate) fn halt(&self) {
        self.halts.fetch_add(1, Relaxed);
        self.is_held.store(true, Relaxed);
        self.ids().into_iter().for_each(|id| self.stop(id, Stop::Killed));
    }

    /// Starts the nodes that are down, and waits until all have their replicas.
    pub(crate) async fn resume(self: &Arc<Self>) -> Checked {
        self.is_held.store(false, Relaxed);
        self.ids().into_iter().for_each(|id| self.start(id, false));
        self.until_whole().await
    }

    /// Kills all nodes, and [resumes](Self::resume) them.
    pub(crate) async fn reboot(self: &Arc<Self>) -> Checked {
        self.halt();
        self.resume().await
    }

    /// Starts a halted standalone node that may refuse to. Returns its error if it does.
    pub(crate) async fn try_start(self: &Arc<Self>) -> Checked<Option<String>> {
        *self.refusals.lock() = Some(Vec::new());
        self.start(super::FIRST, false);
        let outcome = async || match self.refusals.lock().as_mut().and_then(Vec::pop) {
            None if !self.is_whole() => Err("it has neither started nor failed".to_owned()),
            refusal => Ok(refusal),
        };
        let refusal = self.eventually("a node that may refuse to start", outcome).await;
        *self.refusals.lock() = None;
        self.log_step(42, || format!("the refusal: {refusal:?}"));
        refusal
    }

    /// Restarts a standalone node with something left out, and then with it again. Returns whether
    /// the node was ready without it.
    pub(crate) async fn is_ready_while(
        self: &Arc<Self>,
        leave_out: impl Fn(bool),
    ) -> Checked<bool> {
        self.halt();
        leave_out(true);
        self.resume().await?;
        // A program has some time to start its components after the first probe that succeeds. A
        // site confirms its role before that.
        for _ in 0..100 {
            if self.ask(async |node| node.readiness()).await.is_ok() {
                break;
            }
            sleep(Duration::from_millis(100)).await;
        }
        sleep(Duration::from_secs(10)).await;
        let is_ready = self.ask(async |node| node.readiness()).await.is_ok();
        self.halt();
        leave_out(false);
        self.resume().await.map(|()| is_ready)
    }

    /// Runs some steps while a supervisor restarts each node that fails or refuses to start.
    pub(crate) async fn supervised(
        self: &Arc<Self>,
        steps: impl Future<Output = Checked>,
    ) -> Checked {
        *self.refusals.lock() = Some(Vec::new());
        let supervise = async {
            loop {
                sleep(Duration::from_millis(500)).await;
                for process in self.processes() {
                    let has_stopped = |it: Cluster| it.journal().stopped().now_or_never().is_some();
                    if process.up().cluster.is_some_and(has_stopped) {
                        self.stop(process.node, Stop::Killed);
                        self.start(process.node, false);
                    }
                }
            }
        };
        let checked = tokio::select! {
            biased;
            checked = steps => checked,
            never = supervise => never,
        };
        *self.refusals.lock() = None;
        checked
    }

    /// Returns a file or an object that contains some bytes, either as it is stored or, with
    /// `keyring`, once a file is decrypted. Directories that a node has set aside are the operator's
    /// to clean.
    pub(crate) fn find(
        &self,
        bytes: &[u8],
        in_bucket: bool,
        keyring: Option<&Keyring>,
    ) -> Option<String> {
        let has = |all: &[u8]| {
            // Most blocks lack the first byte, which is quick to see even without optimization.
            let blocks = (0..all.len()).step_by(512);
            let blocks = blocks.map(|at| &all[at..all.len().min(at + 512 + bytes.len())]);
            let mut blocks = blocks.filter(|block| block.contains(&bytes[0]));
            blocks.any(|block| block.windows(bytes.len()).any(|it| it == bytes))
        };
        for place in self.machines.nodes.values() {
            let disk = place.sim().disk().clone();
            let paths = disk.files().into_iter().map(|(path, _)| path);
            let mut paths = paths.filter(|path| !path.to_string_lossy().contains("damaged-"));
            // Reads from a copy leave no trace, and meet no faults.
            let copy = keyring.map(|keyring| (disk.fork(0), keyring));
            let decrypted = |path: &Path| {
                let (copy, keyring) = copy.as_ref()?;
                copy.heal();
                copy.restart();
                let file = copy.mount().open(path).ok()?;
                duractor_journal::log::decrypt(path, file.clone(), keyring)
                    .or_else(|| duractor_snapshot::redb_file::decrypt(file, keyring))
            };
            let contents = |path: &Path| decrypted(path).or_else(|| disk.peek(path));
            if let Some(path) = paths.find(|path| contents(path).is_some_and(|all| has(&all))) {
                return Some(format!("{path:?} on node {} of world {}", place.id, self.number));
            }
        }
        let bucket = self.bucket().filter(|_| in_bucket)?;
        let name = bucket.objects().iter().find(|(_, all)| has(all))?.0.clone();
        Some(format!("the backup object {name} of world {}", self.number))
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.is_finished.load(Relaxed)
    }

    /// Destroys the machines, and completes the trace.
    pub(crate) async fn finish(&self) {
        self.is_held.store(true, Relaxed);
        if !self.is_finished.swap(true, Relaxed) {
            let Machines { net, nodes, .. } = &self.machines;
            self.run.recorder.mix(net.trace_hash());
            self.run.recorder.update(|report| report.take_network_faults(net));
            for sim in nodes.values().map(|place| place.sim()) {
                self.run.recorder.mix(sim.disk().trace_hash());
                self.run.recorder.update(|report| report.take_faults(sim.disk()));
            }
            self.close().await;
        }
    }
}

impl Site for World {
    fn machines(&self) -> &Machines {
        &self.machines
    }

    fn recorder(&self) -> &Recorder {
        &self.run.recorder
    }

    fn log_step(&self, mark: u64, text: impl FnOnce() -> String) {
        self.run.recorder.log_step(mark, || format!("world {}: {}", self.number, text()));
    }

    fn restart_after(self: &Arc<Self>, id: NodeId, ms: u64) {
        let (world, boot) = (self.clone(), self.place(id).last_boot());
        tokio::spawn(async move {
            sleep(Duration::from_millis(ms)).await;
            // If the node has started meanwhile, a later outage is not this one's to end.
            if !world.is_held.load(Relaxed) && world.place(id).last_boot() == boot {
                world.start(id, false);
            }
        });
    }

    fn disk_unusable(self: &Arc<Self>, process: &Process, what: String) {
        let causes = ["the connection was", "no response", "has failed over"];
        let is_outage = self.has(Name::Postgres) && causes.iter().any(|it| what.contains(it));
        let is_explained = is_outage || self.has_disk_fault(process.node);
        if is_explained && self.is_released() && !process.is_dead() {
            // A supervisor restarts the node, as often as necessary.
            self.log_step(3, || what);
            self.stop(process.node, Stop::Killed);
            return self.restart_after(process.node, 200);
        }
        match &mut *self.refusals.lock() {
            _ if process.is_dead() || self.place(process.node).sim().disk().is_down() => {}
            Some(refusals) => refusals.push(what),
            None => self.violated(format!("{what}, in world {}", self.number)),
        }
    }

    fn env(&self, sim: &SimEnv) -> Env {
        let bug = is_planted(Simulator::AckBeforeFsync).then_some(storage::Planted::AckBeforeFsync);
        let mut env = storage::env_with(sim, bug);
        if self.has(Name::Tier) {
            env.offload = Arc::new(Threads::new(env.offload));
        }
        env
    }

    fn is_standalone(&self) -> bool {
        self.layout().nodes == STANDALONE
    }

    fn rules(&self) -> Option<Rules> {
        self.layout().rules
    }

    fn config(&self, id: NodeId) -> Vec<(&'static str, String)> {
        let (layout, [heartbeat, least, most]) = (self.layout(), self.run.plan.timing_ms);
        let mut config = self.machines.config(id, layout.shards);
        config.extend([
            Machines::state_replicas(layout.shards),
            ("timing.heartbeat_ms", heartbeat.to_string()),
            ("timing.election_min_ms", least.to_string()),
            ("timing.election_max_ms", most.to_string()),
            // Forming a cluster waits twice this long to make sure that none exists yet.
            ("timing.peer_timeout_ms", "250".into()),
            ("timing.join_timeout_ms", "5000".into()),
            ("log.segment_bytes", self.run.plan.segment_bytes.to_string()),
        ]);
        config.extend(layout.config.clone());
        config.extend(layout.node_config.get(&id).cloned().unwrap_or_default());
        config
    }

    fn adjust(&self, process: &Process, config: &mut Config, env: &Env) {
        self.features().for_each(|feature| feature.configure(self, process, config, env));
    }

    fn host(self: &Arc<Self>, builder: NodeBuilder, process: &Process) -> NodeBuilder {
        if let Some(cluster) = process.up().cluster {
            self.watch_log(process, &*cluster.journal());
        }
        let builder = builder.session(self.run.plan.session());
        let builder =
            entities::register(builder, self.run.plan.settings(), self.run.outside.clone());
        let builder = errands::register(builder);
        self.features().fold(builder, |builder, feature| feature.register(self, process, builder))
    }

    fn started(&self, process: &Process) {
        let up = self.process(process.node).filter(|(it, _)| it.boot == process.boot);
        if let (Some(world), Some((process, node))) = (self.me.upgrade(), up) {
            if self.is_standalone() {
                world.watch_log(&process, &*node.journal());
            }
            self.features().for_each(|feature| feature.started(&world, &process, &node));
        }
    }

    fn stopped(&self, boot: Boot) {
        self.archivers.lock().remove(&boot);
        self.features.iter().for_each(|(_, feature)| feature.stopped(self, boot));
    }
}
