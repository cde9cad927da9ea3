//! Empty nodes that form a cluster with `cluster.bootstrap_expect`, in any order and under faults.
//!
//! The seed's own clusters are formed like this. So is another one of up to six nodes, whose disks
//! may be wiped even if it then cannot recover.
//!
//! - At most one cluster id is ever stored on any disk. The only exception is a cluster that has
//!   served nothing and whose every disk was wiped; another may then take its place.
//! - Nothing is served until all expected nodes have joined and the shards are replicated.
//! - After healing, all nodes are ready members of that cluster, unless disks were wiped that a
//!   quorum needed.

use duractor_journal::transport::Channel;

use super::super::prelude::*;

/// The interval at which the disks are checked.
const STEP_MS: u64 = 20;
/// How long nodes that need not recover are observed. Forming a cluster takes less.
const AFTERMATH: Duration = Duration::from_secs(2);
/// The numbers of nodes and of founders of the additional cluster.
const SHAPES: [(u32, u32); 8] = [(3, 3), (4, 3), (5, 3), (6, 3), (6, 3), (4, 2), (5, 5), (3, 1)];

#[derive(Clone)]
pub(crate) struct Bootstrap {
    rng: Arc<Mutex<Rng>>,
    /// What is known about each deployment that is being formed.
    forming: Arc<Mutex<BTreeMap<usize, Arc<Forming>>>>,
}

/// How a cluster is formed.
struct Forming {
    world: Arc<World>,
    /// The value of `cluster.bootstrap_expect`.
    founders: u32,
    /// Whether the nodes are also started with `--bootstrap`.
    has_flag: bool,
    /// Whether disks are wiped even if the cluster cannot recover.
    is_reckless: bool,
    notes: Mutex<Notes>,
}

#[derive(Default)]
struct Notes {
    /// A node that expects one founder more than the others.
    misconfigured: Option<NodeId>,
    cluster_id: Option<u64>,
    /// The nodes that have stored that id at some time.
    stored: BTreeSet<NodeId>,
    /// Whether the cluster may have served a request.
    has_served: bool,
    has_wiped: bool,
}

fn usual_founders(world: &World) -> u32 {
    world.layout().nodes.min(3)
}

/// Returns the cluster id that each disk holds durably.
fn stored_ids(world: &World) -> BTreeMap<NodeId, u64> {
    let stored = |id: NodeId| {
        let file = world.place(id).sim().disk().peek_durable(Path::new("/data/identity"))?;
        let line = file.split(|byte| *byte == b'\n').next()?;
        let identity: serde_json::Value = serde_json::from_slice(line).ok()?;
        Some((id, identity["cluster_id"].as_u64()?))
    };
    world.ids().into_iter().filter_map(stored).collect()
}

impl Forming {
    fn check_disks(&self) {
        let mut notes = self.notes.lock();
        for (node, id) in stored_ids(&self.world) {
            if *notes.cluster_id.get_or_insert(id) != id {
                self.world.violated(format!("W: a second cluster was formed, with node {node}"));
            }
            notes.stored.insert(node);
        }
    }

    /// Checks the cluster at the first moment at which node 1 could acknowledge a write.
    fn check_first_start(&self, process: &Process) {
        self.check_disks();
        let (world, mut notes) = (&self.world, self.notes.lock());
        let Some(cluster) = process.up().cluster.filter(|_| process.node == FIRST) else { return };
        if std::mem::replace(&mut notes.has_served, true) {
            return;
        }
        if let Some(node) = (1..=self.founders).find(|it| !notes.stored.contains(&NodeId(*it))) {
            world
                .violated(format!("A: the cluster started to serve before node {node} had joined"));
        }
        for group in cluster.shard_map().shards().map(|shard| cluster.groups().group(shard)) {
            if self.founders > 1 && group.role == Role::Leader && group.voters.len() == 1 {
                world.violated(format!("A: {} started to serve with a single voter", group.shard));
            }
        }
    }

    fn start_soon(&self, node: NodeId, rng: &mut Rng) {
        let (world, has_flag, ms) = (self.world.clone(), self.has_flag, downtime_ms(rng));
        let boot = world.place(node).last_boot();
        tokio::spawn(async move {
            wait(ms).await;
            if world.place(node).last_boot() == boot && !world.is_finished() {
                world.start(node, has_flag);
            }
        });
    }

    /// Lets time pass, restarts the machines that have lost power, and checks the disks.
    async fn step(&self, rng: &mut Rng) {
        wait(STEP_MS).await;
        for (node, place) in &self.world.machines().nodes {
            if place.is_up() && place.sim().disk().is_down() {
                self.world.stop(*node, Stop::Crashed);
                self.start_soon(*node, rng);
            }
        }
        self.check_disks();
    }

    /// Cuts the links between the nodes that are on different sides, and restores all others.
    fn divide(&self, side_of: impl Fn(NodeId) -> bool) {
        let (ids, net) = (self.world.ids(), &self.world.machines().net);
        for (from, to) in ids.iter().flat_map(|from| ids.iter().map(move |to| (*from, *to))) {
            if side_of(from) != side_of(to) {
                net.cut(from, to);
            } else if from != to {
                net.restore_link(from, to);
            }
        }
    }

    fn halve(&self, rng: &mut Rng) {
        let mut rest = self.world.ids();
        (0..rest.len() / 2).for_each(|_| _ = rest.remove(rng.index(rest.len())));
        self.world.log_step(41, || format!("{rest:?} are cut off from the others"));
        self.world.fault("partition");
        self.divide(|node| rest.contains(&node));
    }

    /// Replaces a disk with an empty one, if the guarantee allows it: once the cluster has served,
    /// some founder must keep its directory.
    fn wipe(&self, node: NodeId, rng: &mut Rng) {
        self.check_disks();
        let (world, mut others) = (&self.world, stored_ids(&self.world));
        others.remove(&node);
        let has_founder = others.keys().any(|other| other.0 <= self.founders);
        let mut notes = self.notes.lock();
        let is_allowed = match self.is_reckless {
            true => has_founder || !notes.has_served,
            false => has_founder && world.has_replicas() && world.is_whole(),
        };
        if !is_allowed {
            return;
        }
        if others.is_empty() {
            (notes.cluster_id, notes.stored) = Default::default();
        }
        notes.has_wiped = true;
        drop(notes);
        world.stop(node, Stop::Crashed);
        world.replace_disk(node);
        world.fault("disk_replaced");
        self.start_soon(node, rng);
    }

    fn inject(&self, rng: &mut Rng) {
        let (world, net) = (&self.world, &self.world.machines().net);
        // Node 1 takes most of the steps, so it gets more of the faults.
        let node = if rng.chance(0.3) { FIRST } else { world.any_node(rng) };
        let (other, kind) = (world.other_than(node, rng), rng.below(11));
        world.log_step(40, || format!("fault {kind} while forming, with nodes {node} and {other}"));
        world.fault("while_forming");
        match kind {
            0 => self.halve(rng),
            1 => net.cut(node, other),
            2 | 3 => self.divide(|_| true),
            4 => net.slow(node, other, Duration::from_millis(rng.below(400)), 0),
            5 => net.break_session(node, other),
            6 => world.freeze(node, downtime_ms(rng)),
            7 => {
                world.stop(node, if rng.chance(0.5) { Stop::Killed } else { Stop::Crashed });
                self.start_soon(node, rng);
            }
            8 | 9 => {
                // The first few operations write the identity, and later ones the groups.
                let most = 4 << rng.below(6);
                world.place(node).sim().disk().crash_at(1 + rng.below(most));
            }
            _ => self.wipe(node, rng),
        }
    }

    async fn run(&self, faults_ms: u64, rng: &mut Rng) -> Checked {
        let (world, plan) = (&self.world, &self.world.run.plan);
        if plan.chooses("divided_from_the_start", 0.5, rng) {
            self.halve(rng);
        }
        world.ids().into_iter().for_each(|node| self.start_soon(node, rng));
        let rate = [0.02, 0.06, 0.15][rng.index(3)];
        let rate = if plan.chooses("faults_while_forming", 1.0, rng) { rate } else { 0.0 };
        for _ in 0..faults_ms / STEP_MS {
            if rng.chance(rate) {
                self.inject(rng);
            }
            self.step(rng).await;
        }
        let observe = async |rng: &mut Rng| {
            let until = Instant::now() + AFTERMATH;
            while Instant::now() < until {
                self.step(rng).await;
            }
        };
        if self.is_reckless && plan.chooses("founders_isolated", 0.5, rng) {
            // All founders but the last are wiped, and see only each other.
            self.divide(|node| node.0 < self.founders);
            (1..self.founders).for_each(|node| self.wipe(NodeId(node), rng));
            world.fault("founders_isolated");
            observe(rng).await;
        }
        let corrected = self.notes.lock().misconfigured.take();
        corrected.into_iter().for_each(|node| world.stop(node, Stop::Killed));
        sometimes!(self.notes.lock().cluster_id.is_some(), "formed_under_faults");
        world.heal();
        if self.is_reckless && self.notes.lock().has_wiped {
            observe(rng).await;
            return Ok(());
        }
        let until = Instant::now() + RECOVERY;
        while !world.is_whole() {
            if Instant::now() > until {
                let problems = world.problems();
                return violated(format!("V: the nodes did not become one cluster: {problems}"));
            }
            self.step(rng).await;
        }
        world.count("clusters_formed");
        Ok(())
    }
}

impl Bootstrap {
    pub(crate) fn new(rng: &mut Rng) -> Self {
        Self { rng: Arc::new(Mutex::new(rng.fork())), forming: Arc::default() }
    }

    async fn form_with(&self, forming: Forming, faults_ms: u64) -> Checked {
        let (number, forming) = (forming.world.number, Arc::new(forming));
        let mut rng = self.rng.lock().fork();
        self.forming.lock().insert(number, forming.clone());
        let formed = forming.run(faults_ms, &mut rng).await;
        self.forming.lock().remove(&number);
        formed
    }
}

/// Forms the additional cluster, which runs nothing else.
async fn form_another(swarm: &Swarm, bootstrap: Bootstrap, mut rng: Rng) -> Checked {
    let (plan, (nodes, founders)) = (&swarm.run.plan, SHAPES[rng.index(SHAPES.len())]);
    let mut layout = Layout { is_scratch: true, ..Layout::new(nodes, 2, [Name::Bootstrap].into()) };
    // A replica that has discarded a torn tail would otherwise wait for a wiped disk.
    layout.config.insert("recovery.wait_ms", "5000".into());
    if rng.chance(0.3) {
        let (loss, duplicate) = (NetConfig::draw_rate(&mut rng), NetConfig::draw_rate(&mut rng));
        layout.net = NetConfig { loss, duplicate, channel: Some(Channel::Cluster), ..layout.net };
    }
    let world = swarm.add_world(layout, &mut rng);
    let misconfigured = rng.chance(0.1).then(|| world.any_node(&mut rng));
    let forming = Forming {
        world: world.clone(),
        founders,
        has_flag: rng.chance(0.2),
        is_reckless: plan.chooses("reckless_wipes", 0.5, &mut rng),
        notes: Mutex::new(Notes { misconfigured, ..Notes::default() }),
    };
    bootstrap.form_with(forming, 1_000 + rng.below(4_000)).await?;
    world.finish().await;
    Ok(())
}

impl Feature for Bootstrap {
    fn configure(&self, world: &World, process: &Process, config: &mut Config, _: &Env) {
        config.bootstrap_expect = match self.forming.lock().get(&world.number) {
            Some(it) => {
                it.founders + u32::from(it.notes.lock().misconfigured == Some(process.node))
            }
            None => usual_founders(world),
        };
    }

    fn register(&self, world: &World, process: &Process, builder: NodeBuilder) -> NodeBuilder {
        if let Some(forming) = self.forming.lock().get(&world.number).filter(|_| !process.is_dead())
        {
            forming.check_first_start(process);
        }
        builder
    }

    fn form<'a>(&'a self, world: &'a Arc<World>) -> Option<Step<'a>> {
        let (founders, notes) = (usual_founders(world), Mutex::default());
        let forming =
            Forming { world: world.clone(), founders, has_flag: false, is_reckless: false, notes };
        let faults_ms = self.rng.lock().below(1_500);
        (founders > 1).then(|| self.form_with(forming, faults_ms).boxed_local())
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        if swarm.began_as_cluster() {
            swarm.acted_on_all(Name::Bootstrap);
        }
        if swarm.state().load == 0 {
            let this = self.clone();
            swarm.defer(|swarm, rng| Box::pin(form_another(swarm, this, rng)));
        }
        Box::pin(async { Ok(()) })
    }
}
