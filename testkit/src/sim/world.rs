//! A run's nodes and the test's controls over them.

use std::{
    any::Any,
    collections::{BTreeMap, BTreeSet},
    future::Future,
    panic::AssertUnwindSafe,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use duractor::{
    Client, Node, NodeBuilder,
    cluster::{Cluster, ClusterError},
};
use duractor_journal::{NodeId, Tenant, Timestamp};
use futures_util::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{excerpt::untraced, fault::InjectedFault, logs, notes::Notes, subject::Subjects};
use crate::simulator::{
    client::connect_client,
    disk::{DiskFaults, SimDisk},
    env::SimEnv,
    machines::{Boot, Machines, Process, SavedMachines, Site},
    network::{NetConfig, Stop},
    recorder::Recorder,
    rng::Rng,
};

#[cfg(feature = "backup")]
use super::archivers::Archivers;

/// A client with its type erased, so that its task is not compiled again for each test.
type Caller = Arc<dyn Fn(World, usize) -> BoxFuture<'static, ()> + Send + Sync>;

/// The violation reported if a task of the test panics.
const PANICKED: &str = "a task of the test panicked";
/// Polling interval for conditions.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Small segments fill up and are compacted within a run.
pub(super) const SEGMENT_BYTES: u64 = 64 << 10;

/// A test's handle to a cluster of simulated nodes. Cheap to clone.
///
/// Nodes are numbered from 1. When a test starts, all of them are up and every shard has a leader.
/// Time is virtual: it advances only while something is waiting for it.
#[derive(Clone)]
pub struct World {
    pub(super) inner: Arc<Inner>,
    /// The tenant of the keys that this handle is given.
    pub(super) tenant: Tenant,
}

pub(super) struct Inner {
    pub(super) setup: Setup,
    pub(super) seed: u64,
    /// Numbers of the nemesis faults to inject. `None` injects all.
    pub(super) only: Option<Vec<usize>>,
    pub(super) injected: Mutex<Vec<InjectedFault>>,
    pub(super) recorder: Recorder,
    pub(super) notes: Notes,
    pub(super) subjects: Subjects,
    /// Values shared between the application and the test, by name.
    pub(super) shared: Mutex<BTreeMap<String, Box<dyn Any + Send>>>,
    machines: Machines,
    tasks: Mutex<JoinSet<()>>,
    pub(super) broken: Mutex<ManualFaults>,
    pub(super) upgrades: Mutex<Upgrades>,
    #[cfg(feature = "backup")]
    pub(super) archivers: Mutex<Archivers>,
    #[cfg(feature = "backup")]
    witness: duractor_backup::store::MemoryStore,
    ending: AtomicBool,
    /// Notified when `ending` is set.
    ends: Notify,
}

/// Faults that the test injected itself. They persist when the nemesis heals its own faults.
#[derive(Default)]
pub(super) struct ManualFaults {
    pub(super) down: BTreeSet<NodeId>,
    /// Whether a restore is in progress, during which the nemesis injects nothing.
    pub(super) is_restoring: bool,
    cut: BTreeSet<(NodeId, NodeId)>,
    /// Nodes whose disks are full.
    pub(super) full: BTreeSet<NodeId>,
    /// Nodes whose log the nemesis is currently failing.
    pub(super) failing: BTreeSet<NodeId>,
    /// Number of nemesis faults that cut each link since the last `heal`.
    injected: BTreeMap<(NodeId, NodeId), u32>,
    healed: u32,
}

/// The upgrades of the application.
#[derive(Default)]
pub(super) struct Upgrades {
    pub(super) begun: u32,
    /// The logical time at which the latest one ended.
    pub(super) ended_at: Option<u64>,
    /// The version and the application of each upgraded node.
    pub(super) apps: BTreeMap<NodeId, (String, App)>,
}

impl Inner {
    /// Creates a run whose machines start from `left`, or with empty disks.
    pub(super) fn new(
        setup: Setup,
        left: Option<&SavedMachines>,
        seed: u64,
        only: Option<Vec<usize>>,
        keeps: bool,
    ) -> Arc<Self> {
        let mut rng = Rng::new(seed);
        let net = setup.net.clone();
        let machines = match left {
            Some(left) => Machines::used(left, net, &mut rng),
            None => Machines::new(setup.nodes, net, &DiskFaults::default(), &mut rng),
        };
        logs::begin(Instant::now());
        Arc::new(Self {
            machines,
            setup,
            seed,
            only,
            injected: Mutex::default(),
            recorder: Recorder::new(false).keep_lines(keeps),
            notes: Notes::new(rng),
            subjects: Subjects::default(),
            shared: Mutex::default(),
            tasks: Mutex::default(),
            broken: Mutex::default(),
            upgrades: Mutex::default(),
            #[cfg(feature = "backup")]
            archivers: Mutex::default(),
            #[cfg(feature = "backup")]
            witness: Default::default(),
            ending: AtomicBool::new(false),
            ends: Notify::new(),
        })
    }

    pub(super) fn end(&self) {
        self.ending.store(true, Ordering::Relaxed);
        self.ends.notify_waiters();
    }

    /// Waits until the test is ending.
    pub(super) async fn until_end(&self) {
        // Register before checking, so that a later end is not missed.
        let ends = self.ends.notified();
        if !self.is_ending() {
            ends.await;
        }
    }

    pub(super) fn is_ending(&self) -> bool {
        self.ending.load(Ordering::Relaxed)
    }

    /// Returns whether the nodes may run different versions of the application.
    pub(super) fn is_upgrading(&self) -> bool {
        let upgrades = self.upgrades.lock();
        upgrades.begun > 0 && upgrades.ended_at.is_none()
    }

    /// Returns the number of unavailable nodes.
    pub(super) fn down(&self) -> usize {
        let failing = self.broken.lock().failing.clone();
        let fails = |id: NodeId| failing.contains(&id) || self.process(id).is_none();
        self.machines.nodes.values().filter(|place| place.is_frozen() || fails(place.id)).count()
    }

    /// Cuts links for a while on behalf of the nemesis.
    pub(super) fn cut_for(self: &Arc<Self>, lines: Vec<(NodeId, NodeId)>, time: Duration) {
        for (from, to) in &lines {
            self.machines.net.cut(*from, *to);
            *self.broken.lock().injected.entry((*from, *to)).or_default() += 1;
        }
        let (inner, healed) = (self.clone(), self.broken.lock().healed);
        tokio::spawn(async move {
            sleep(time).await;
            let mut broken = inner.broken.lock();
            if broken.healed != healed {
                return;
            }
            for line in lines {
                let injected = broken.injected.entry(line).or_default();
                *injected = injected.saturating_sub(1);
                if *injected == 0 && !broken.cut.contains(&line) {
                    inner.machines.net.restore_link(line.0, line.1);
                }
            }
        });
    }

    /// Restarts a node that the nemesis stopped, unless the test stopped it too. At the end of the
    /// run it restarts regardless.
    pub(super) fn back_after(self: &Arc<Self>, id: NodeId, time: Duration) {
        let inner = self.clone();
        tokio::spawn(async move {
            sleep(time).await;
            if inner.is_ending() || !inner.broken.lock().down.contains(&id) {
                inner.start(id, false);
            }
        });
    }

    pub(super) fn take_tasks(&self) -> JoinSet<()> {
        std::mem::take(&mut *self.tasks.lock())
    }
}

impl Site for Inner {
    fn machines(&self) -> &Machines {
        &self.machines
    }

    fn recorder(&self) -> &Recorder {
        &self.recorder
    }

    /// Restarts the process if a disk fault explains the failure, as often as necessary.
    fn disk_unusable(self: &Arc<Self>, process: &Process, what: String) {
        // An ended process's leftover tasks get disk errors, which must not stop its successor.
        if process.is_dead() {
            return;
        }
        let disk = self.place(process.node).sim().disk().clone();
        if !disk.has_failed() && !disk.is_limited() {
            return self.violated(what);
        }
        self.log_step(10, || what);
        self.stop(process.node, Stop::Killed);
        self.back_after(process.node, POLL_INTERVAL);
    }

    /// Frees the disk space of stopped nodes, as an operator would before restarting them.
    #[cfg_attr(not(feature = "backup"), expect(unused_variables))]
    fn stopped(&self, boot: Boot) {
        #[cfg(feature = "backup")]
        self.archivers.lock().running.remove(&boot);
        let ended = self.machines.nodes.values().filter(|place| !place.is_up());
        ended.for_each(|place| self.unfill(place.id));
    }

    #[cfg(feature = "backup")]
    fn started(&self, process: &Process) {
        if let Some(node) = process.up().host.filter(|_| !process.is_dead()) {
            self.archivers.lock().start(process.boot, &node);
        }
    }

    #[cfg(feature = "backup")]
    fn adjust(&self, _: &Process, config: &mut duractor::config::Config, _: &duractor::Env) {
        let store = Arc::new(self.witness.clone());
        config.witness.set_store(duractor_backup::witness::Witness::new(store));
    }

    fn config(&self, id: NodeId) -> Vec<(&'static str, String)> {
        let mut values = self.machines.config(id, self.setup.shards);
        values.extend([
            // Twice the defaults, because idle cluster activity dominates the cost of a run.
            ("timing.heartbeat_ms", "100".into()),
            ("timing.election_min_ms", "300".into()),
            ("timing.election_max_ms", "600".into()),
            ("log.segment_bytes", SEGMENT_BYTES.to_string()),
            ("timing.join_timeout_ms", "5000".into()),
            // A handoff waits for a quarter of this, which must not be less than the default's 5 s.
            ("timing.operation_timeout_ms", "20000".into()),
        ]);
        let zone = (id.0 - 1).checked_rem(self.setup.zones);
        values.extend(zone.map(|zone| ("node.zone", format!("zone-{zone}"))));
        values.extend(self.setup.config.iter().cloned());
        values.extend(self.upgrades.lock().apps.get(&id).map(|it| ("node.version", it.0.clone())));
        values
    }

    fn host(self: &Arc<Self>, builder: NodeBuilder, process: &Process) -> NodeBuilder {
        let upgraded = self.upgrades.lock().apps.get(&process.node).cloned();
        let (version, upgraded) = upgraded.unzip();
        let program = version.and_then(|it| it.split('.').next()?.parse().ok());
        self.place(process.node).sim().set_program(program.unwrap_or(1));
        upgraded.as_ref().unwrap_or(&self.setup.app)(builder, &World::new(self))
    }
}

impl World {
    pub(super) fn new(inner: &Arc<Inner>) -> Self {
        Self { inner: inner.clone(), tenant: Tenant::DEFAULT }
    }

    /// Returns a handle whose [entities](Self::entity), commands, transactions and
    /// [clients](Self::clients) are in a tenant. The final checks cover them like any others.
    ///
    /// # Panics
    ///
    /// Panics if the name is not that of a [`Tenant`].
    #[must_use]
    #[track_caller]
    pub fn tenant(&self, name: &str) -> Self {
        Self { tenant: Tenant::new(name).expect("invalid tenant"), ..self.clone() }
    }

    // ----- accessors

    /// Returns the seed of this run.
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.inner.seed
    }

    /// Returns the number of nodes, including those that are down.
    #[must_use]
    pub fn nodes(&self) -> u32 {
        self.inner.setup.nodes
    }

    /// Returns the virtual time since the start of the run.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.inner.recorder.elapsed()
    }

    /// Returns the wall-clock time that handlers see on a node without clock skew.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.sim(1).time()
    }

    /// Returns a new random generator derived from the seed. A test must not use any other source
    /// of randomness.
    #[must_use]
    pub fn rng(&self) -> Rng {
        self.inner.notes.fork_rng()
    }

    /// Returns a node, with its entities, singletons, locks and so on, or `None` while it is down.
    ///
    /// The final checks do not cover commands sent to it directly; use [`entity`](Self::entity) and
    /// [`tenant`](Self::tenant) for that.
    ///
    /// # Panics
    ///
    /// Panics if there is no node with this number, like every method that takes a node number.
    #[must_use]
    pub fn node(&self, node: u32) -> Option<Arc<Node>> {
        Some(self.inner.process(self.id(node))?.1)
    }

    /// Returns a node's cluster handle, or `None` while it is down.
    #[must_use]
    pub fn cluster(&self, node: u32) -> Option<Cluster> {
        self.inner.cluster(self.id(node))
    }

    /// Connects a [`Client`] to the cluster over the simulated network. Like those sent to a
    /// [`node`](Self::node), its commands are not covered by the final checks.
    ///
    /// # Errors
    ///
    /// Returns the error of [`Client::connect`], for example if every node is down.
    pub async fn connect_client(&self) -> Result<Client, ClusterError> {
        connect_client(&self.inner.machines, self.rng().next_u64()).await
    }

    /// Returns whether a node can accept commands.
    #[must_use]
    pub fn is_up(&self, node: u32) -> bool {
        self.node(node).is_some()
    }

    /// Returns a node's disk, for injecting faults that have no method here.
    #[must_use]
    pub fn disk(&self, node: u32) -> Arc<SimDisk> {
        self.sim(node).disk().clone()
    }

    /// Returns whether the test is ending. Client loops should stop then.
    #[must_use]
    pub fn is_ending(&self) -> bool {
        self.inner.is_ending()
    }

    fn sim(&self, node: u32) -> Arc<SimEnv> {
        self.inner.place(self.id(node)).sim()
    }

    fn id(&self, node: u32) -> NodeId {
        assert!(
            (1..=self.nodes()).contains(&node),
            "there is no node {node}; the cluster has {} nodes",
            self.nodes()
        );
        NodeId(node)
    }

    // ----- test actions

    /// Spawns `count` concurrent clients. Each calls `client` repeatedly until the test ends, with
    /// a random pause of up to 50 ms between calls.
    ///
    /// Each client receives its number, starting from 0. Clients start once the script waits for
    /// something, such as [`advance`](Self::advance).
    pub fn clients<F: Future<Output = ()> + Send + 'static>(
        &self,
        count: usize,
        client: impl Fn(World, usize) -> F + Send + Sync + 'static,
    ) {
        self.spawn_clients(count, Arc::new(move |world, number| Box::pin(client(world, number))));
    }

    fn spawn_clients(&self, count: usize, client: Caller) {
        self.inner.recorder.add("clients", count as u64);
        for number in 0..count {
            let (world, client) = (self.clone(), client.clone());
            self.spawn(async move {
                let mut rng = world.rng();
                while !world.is_ending() {
                    world.inner.count("client_calls");
                    client(world.clone(), number).await;
                    sleep(Duration::from_millis(rng.below(50))).await;
                }
            });
        }
    }

    /// Spawns a background task. It must finish within one minute of virtual time after the script
    /// returns.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(Box::pin(task));
    }

    fn spawn_boxed(&self, task: BoxFuture<'static, ()>) {
        let inner = self.inner.clone();
        self.inner.tasks.lock().spawn(async move {
            if AssertUnwindSafe(task).catch_unwind().await.is_err() {
                // The panic hook records the message and location.
                inner.violated(PANICKED.to_owned());
            }
        });
    }

    /// Waits for `time` of virtual time while the cluster runs.
    pub async fn advance(&self, time: Duration) {
        sleep(time).await;
    }

    /// Moves all wall clocks forward at once, to skip hours or days without simulating them.
    ///
    /// Reminders and schedules that become due fire within a few seconds, and entries in the
    /// entities' deduplication windows age by the same amount. Timers, leases and timeouts are not
    /// affected. To stop at each reminder on the way, use [`skip`](Self::skip).
    pub fn advance_wall_clock(&self, time: Duration) {
        self.inner.log_step(61, || format!("all wall clocks advance by {time:?}"));
        (1..=self.nodes()).for_each(|node| self.sim(node).advance_wall_clock(time));
    }

    /// Waits until a condition is true. Reports a violation if that takes longer than `within`.
    ///
    /// The trace shows the condition's commands only for its first evaluation.
    pub async fn until(&self, what: &str, within: Duration, mut is: impl AsyncFnMut() -> bool) {
        let end = Instant::now() + within;
        let mut is_true = is().await;
        while !is_true {
            if Instant::now() > end {
                return self.fail(format!("timed out after {within:?} waiting until {what}"));
            }
            sleep(POLL_INTERVAL).await;
            is_true = untraced(is()).await;
        }
    }

    /// Ends the run with a violation. A panic has the same effect.
    pub fn fail(&self, what: impl Into<String>) {
        self.inner.violated(what);
    }

    /// Adds a line to the trace.
    pub fn trace(&self, line: impl Into<String>) {
        let line = line.into();
        let mark =
            line.bytes().fold(100, |sum, byte| crate::simulator::rng::mix(sum ^ u64::from(byte)));
        self.inner.log_step(mark, || line);
    }

    // ----- fault injection

    /// Cuts a node's power. Unsynced data may be lost.
    pub fn crash(&self, node: u32) {
        self.stop(node, Stop::Crashed, "crash");
    }

    /// Kills a node's process. Data that it wrote survives.
    pub fn kill(&self, node: u32) {
        self.stop(node, Stop::Killed, "kill");
    }

    fn stop(&self, node: u32, how: Stop, fault: &'static str) {
        self.inner.fault(fault);
        self.inner.broken.lock().down.insert(self.id(node));
        self.inner.stop(self.id(node), how);
    }

    /// Shuts a node down gracefully.
    pub async fn shut_down(&self, node: u32) {
        self.inner.fault("shut_down");
        self.inner.broken.lock().down.insert(self.id(node));
        self.inner.shut_down(self.id(node)).await;
    }

    /// Starts a node that is down.
    pub fn restart(&self, node: u32) {
        self.inner.broken.lock().down.remove(&self.id(node));
        self.inner.start(self.id(node), false);
    }

    /// Blocks traffic between two sets of nodes in both directions, until [`heal`](Self::heal).
    pub fn partition(&self, one: &[u32], other: &[u32]) {
        self.inner.fault("partition");
        self.inner.log_step(53, || format!("{one:?} and {other:?} are partitioned"));
        for (a, b) in one.iter().flat_map(|a| other.iter().map(move |b| (*a, *b))) {
            self.cut_link(a, b);
            self.cut_link(b, a);
        }
    }

    fn cut_link(&self, from: u32, to: u32) {
        let (from, to) = (self.id(from), self.id(to));
        self.inner.broken.lock().cut.insert((from, to));
        self.inner.machines.net.cut(from, to);
    }

    /// Blocks traffic from one node to another in one direction, until [`heal`](Self::heal).
    pub fn cut(&self, from: u32, to: u32) {
        self.inner.fault("cut");
        self.inner.log_step(53, || format!("cut from node {from} to {to}"));
        self.cut_link(from, to);
    }

    /// Delays all further frames from one node to another by `delay`.
    pub fn slow_link(&self, from: u32, to: u32, delay: Duration) {
        self.inner.fault("slow_link");
        self.inner
            .log_step(57, || format!("the link from node {from} to {to} is delayed by {delay:?}"));
        self.inner.machines.net.slow(self.id(from), self.id(to), delay, 0);
    }

    /// Limits the bandwidth from one node to another, until [`heal`](Self::heal). Each lane of the
    /// link has this rate.
    pub fn limit_bandwidth(&self, from: u32, to: u32, bytes_per_s: u64) {
        self.inner.fault("slow_link");
        self.inner.log_step(57, || {
            format!("the link from node {from} to {to} carries {bytes_per_s} bytes per second")
        });
        let (delay, ns_per_byte) = (Duration::from_millis(1), 1_000_000_000 / bytes_per_s.max(1));
        self.inner.machines.net.slow(self.id(from), self.id(to), delay, ns_per_byte);
    }

    /// Stops all traffic between a node and the others for a while, as if its machine were paused.
    /// The node's own tasks keep running, including its calls to an [`Endpoint`](super::Endpoint).
    pub fn freeze(&self, node: u32, time: Duration) {
        self.inner.fault("freeze");
        self.inner.freeze(self.id(node), time.as_millis() as u64);
    }

    /// Sets how far a node's clock is ahead, in milliseconds. A negative value sets it behind.
    pub fn skew_clock(&self, node: u32, ms: i64) {
        self.inner.fault("skew");
        self.inner.log_step(58, || format!("node {node}'s clock is {ms} ms ahead"));
        self.sim(node).set_skew_ms(ms);
    }

    /// Makes a node's disk full until [`heal`](Self::heal).
    pub fn fill_disk(&self, node: u32) {
        self.inner.fault("disk_full");
        self.inner.log_step(59, || format!("node {node}'s disk is full"));
        self.inner.broken.lock().full.insert(self.id(node));
        let disk = self.disk(node);
        disk.set_capacity(Some(disk.used_bytes()));
    }

    /// Stalls a node's disk for `time`, or until [`heal`](Self::heal).
    pub fn stall_disk(&self, node: u32, time: Duration) {
        self.inner.fault("disk_slow");
        self.inner.log_step(60, || format!("node {node}'s disk stalls for {time:?}"));
        self.sim(node).stall(time);
    }

    /// Makes every sync of a node's disk take `latency`, until [`heal`](Self::heal).
    pub fn slow_disk(&self, node: u32, latency: Duration) {
        self.inner.fault("disk_slow");
        self.inner.log_step(60, || format!("node {node}'s disk takes {latency:?} per sync"));
        self.sim(node).slow_down(latency);
    }

    /// Crashes a node and restarts it with an empty disk.
    ///
    /// If other nodes have also lost their disks or are not up to date, acknowledged data may be
    /// lost through no fault of the cluster.
    pub fn replace_disk(&self, node: u32) {
        self.crash(node);
        self.inner.fault("disk_replaced");
        self.inner.broken.lock().full.remove(&self.id(node));
        self.inner.replace_disk(self.id(node));
        self.restart(node);
    }

    /// Clears all network and disk faults, clock skews and freezes. Nodes that are down stay down.
    pub fn heal(&self) {
        let mut broken = self.inner.broken.lock();
        let (down, healed) = (std::mem::take(&mut broken.down), broken.healed + 1);
        let is_restoring = broken.is_restoring;
        *broken = ManualFaults { down, is_restoring, healed, ..ManualFaults::default() };
        drop(broken);
        self.inner.clear_faults();
        self.inner.machines.net.restore(&self.inner.setup.net);
    }

    /// Returns the number of frames that the nodes have sent to each other so far.
    #[must_use]
    pub fn frames_sent(&self) -> u64 {
        self.inner.machines.net.counts().sent
    }

    /// Returns the total size in bytes of the frames sent by or to a node so far.
    #[must_use]
    pub fn traffic(&self, node: u32) -> u64 {
        self.inner.machines.net.traffic(node).1
    }

    /// Returns the number of frames sent by or to a node so far.
    #[must_use]
    pub fn frames_of(&self, node: u32) -> u64 {
        self.inner.machines.net.traffic(node).0
    }

    /// Returns how often each kind of fault has been injected so far.
    #[must_use]
    pub fn faults(&self) -> BTreeMap<&'static str, u64> {
        self.inner.recorder.report().faults
    }
}

pub(super) type App = Arc<dyn Fn(NodeBuilder, &World) -> NodeBuilder + Send + Sync>;

pub(super) type Invariant =
    Arc<dyn Fn(World) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// A built-in check that runs at the end of each run, in addition to the test's own assertions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    /// A and L: every acknowledged command is in the entity's journal exactly once, and all replies
    /// are consistent with one order of the commands that respects real time.
    ///
    /// The model is the entity's own `handle` and `apply`. A command that wrote events must be
    /// stored as its handler decides on the preceding state. A command that wrote nothing must have
    /// got the handler's reply for the state that it saw, and the entity must have had that state
    /// during the call.
    ///
    /// Disable this check for entities whose replies depend on anything other than the state,
    /// command and context. Entities whose first events were deleted are skipped. For entities with
    /// durable state, only commands before the oldest retained state are skipped.
    Linearizable,
    /// C: all replicas of a shard have the same events.
    Replicas,
    /// W: an entity's events were written by one writer at a time, so their epochs never decrease.
    SingleWriter,
    /// The command counters balance when a node shuts down: every accepted command got a reply, was
    /// rejected, or had no caller waiting any more.
    Ledger,
}

#[derive(Clone)]
pub(super) struct Setup {
    pub(super) app: App,
    pub(super) nodes: u32,
    pub(super) shards: u16,
    pub(super) zones: u32,
    pub(super) net: NetConfig,
    pub(super) config: Vec<(&'static str, String)>,
    pub(super) invariants: Vec<(String, Invariant)>,
    /// Invariants that must hold throughout the run.
    pub(super) always: Vec<(String, Invariant)>,
    pub(super) without: BTreeSet<Check>,
    /// Virtual time limit of the script, and of each invariant.
    pub(super) ends_within: Duration,
    /// Whether workflows are replayed at every event.
    pub(super) replays: bool,
}

impl Setup {
    pub(super) fn checks(&self, check: Check) -> bool {
        !self.without.contains(&check)
    }
}
