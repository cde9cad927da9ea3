//! A run: its nodes, and what a test does to them.

use std::{
    any::Any,
    collections::{BTreeMap, BTreeSet},
    future::Future,
    panic::AssertUnwindSafe,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use duractor::{EventSourced, Handle, Node, NodeBuilder, cluster::Cluster};
use duractor_journal::{NodeId, Timestamp};
use futures_util::{FutureExt, future::BoxFuture};
use tokio::{
    sync::Notify,
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{fault::Struck, notes::Notes, subject::Subjects};
use crate::simulator::{
    disk::{DiskFaults, SimDisk},
    env::SimEnv,
    machines::{Boot, Left, Machines, Process, Site},
    network::{NetConfig, SimNetwork, Stop},
    rng::Rng,
};

/// What is violated where a task of the test panics.
const PANICKED: &str = "a task of the test panicked";
/// Between two looks at a condition.
const LOOK: Duration = Duration::from_millis(10);

/// A cluster of simulated nodes, in the hands of a test. Cheap to clone.
///
/// Nodes have numbers from 1. All of them are up, and every shard has a leader, when a test begins. Time
/// is virtual: it passes only where something waits for it.
#[derive(Clone)]
pub struct World {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    pub(super) setup: Setup,
    pub(super) seed: u64,
    /// Which faults of the nemesis strike; all unless set.
    pub(super) only: Option<Vec<usize>>,
    struck: Mutex<Vec<Struck>>,
    pub(super) notes: Notes,
    pub(super) subjects: Subjects,
    /// What the application and the test have in common, by its name.
    shared: Mutex<BTreeMap<String, Box<dyn Any + Send>>>,
    machines: Machines,
    tasks: Mutex<JoinSet<()>>,
    broken: Mutex<Broken>,
    ending: AtomicBool,
    /// Wakes those who wait for that.
    ends: Notify,
    /// A violation was found.
    pub(super) over: Notify,
}

/// What the test itself has broken: it stays so whatever the nemesis does, which mends its own faults.
#[derive(Default)]
pub(super) struct Broken {
    down: BTreeSet<NodeId>,
    cut: BTreeSet<(NodeId, NodeId)>,
    /// Whose disks are full.
    pub(super) full: BTreeSet<NodeId>,
    /// Whose logs the nemesis has fail now.
    pub(super) failing: BTreeSet<NodeId>,
    /// How many faults of the nemesis cut a line, since everything was healed last.
    struck: BTreeMap<(NodeId, NodeId), u32>,
    healed: u32,
}

impl Inner {
    /// Its machines are as others were left, or empty.
    pub(super) fn new(
        setup: Setup,
        left: Option<&Left>,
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
        Arc::new(Self {
            machines,
            setup,
            seed,
            only,
            struck: Mutex::default(),
            notes: Notes::new(rng, keeps),
            subjects: Subjects::default(),
            shared: Mutex::default(),
            tasks: Mutex::default(),
            broken: Mutex::default(),
            ending: AtomicBool::new(false),
            ends: Notify::new(),
            over: Notify::new(),
        })
    }

    pub(super) fn end(&self) {
        self.ending.store(true, Ordering::Relaxed);
        self.ends.notify_waiters();
    }

    /// Until the test is at its end.
    pub(super) async fn until_end(&self) {
        // Made before the look: it hears of an end that comes after it.
        let ends = self.ends.notified();
        if !self.is_ending() {
            ends.await;
        }
    }

    pub(super) fn shared(&self) -> MutexGuard<'_, BTreeMap<String, Box<dyn Any + Send>>> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn tasks(&self) -> MutexGuard<'_, JoinSet<()>> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn is_ending(&self) -> bool {
        self.ending.load(Ordering::Relaxed)
    }

    pub(super) fn struck(&self) -> MutexGuard<'_, Vec<Struck>> {
        self.struck.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How many nodes cannot be asked.
    pub(super) fn down(&self) -> usize {
        let failing = self.broken().failing.clone();
        let fails = |id: NodeId| failing.contains(&id) || self.process(id).is_none();
        self.machines.nodes.values().filter(|place| place.is_frozen() || fails(place.id)).count()
    }

    pub(super) fn broken(&self) -> MutexGuard<'_, Broken> {
        self.broken.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The nemesis cuts lines for a while.
    pub(super) fn cut_for(self: &Arc<Self>, lines: Vec<(NodeId, NodeId)>, time: Duration) {
        for (from, to) in &lines {
            self.machines.net.cut(*from, *to);
            *self.broken().struck.entry((*from, *to)).or_default() += 1;
        }
        let (inner, healed) = (self.clone(), self.broken().healed);
        tokio::spawn(async move {
            sleep(time).await;
            let mut broken = inner.broken();
            if broken.healed != healed {
                return;
            }
            for line in lines {
                let struck = broken.struck.entry(line).or_default();
                *struck = struck.saturating_sub(1);
                if *struck == 0 && !broken.cut.contains(&line) {
                    inner.machines.net.mend(line.0, line.1);
                }
            }
        });
    }

    /// A node that the nemesis took down starts again, unless the test wants it down. In the end all do.
    pub(super) fn back_after(self: &Arc<Self>, id: NodeId, time: Duration) {
        let inner = self.clone();
        tokio::spawn(async move {
            sleep(time).await;
            if inner.is_ending() || !inner.broken().down.contains(&id) {
                inner.start(id, false);
            }
        });
    }

    pub(super) fn take_tasks(&self) -> JoinSet<()> {
        std::mem::take(&mut *self.tasks())
    }

    /// Any node that is up.
    pub(super) fn any(&self, rng: &mut Rng) -> Option<(Arc<Process>, Arc<Node>)> {
        let nodes: Vec<_> = self.machines.nodes.keys().copied().collect();
        rng.pick(&nodes).and_then(|id| self.process(*id))
    }
}

impl Site for Inner {
    fn machines(&self) -> &Machines {
        &self.machines
    }

    fn say(&self, mark: u64, text: impl FnOnce() -> String) {
        self.notes.say(mark, text);
    }

    fn violated(&self, what: String) {
        self.notes.violated(what);
        self.over.notify_one();
    }

    fn not_up(&self) {
        self.notes.count("starts_failed", 1);
    }

    /// Where its disk is at fault, the process is started again, as often as need be.
    fn unfit(self: &Arc<Self>, process: &Process, what: String) {
        // What is left of one that has ended fails at its disk, and is not to end its successor.
        if process.is_dead() {
            return;
        }
        let disk = self.place(process.node).sim().disk().clone();
        if !disk.has_failed() && !disk.is_limited() {
            return self.violated(what);
        }
        self.say(10, || what);
        self.stop(process.node, Stop::Killed);
        self.back_after(process.node, LOOK);
    }

    /// Who starts a node again makes room on its disk first.
    fn stopped(&self, _: Boot) {
        let ended = self.machines.nodes.values().filter(|place| !place.is_up());
        ended.for_each(|place| self.make_room(place.id));
    }

    fn config(&self, id: NodeId) -> Vec<(&'static str, String)> {
        let mut values = vec![
            ("node.number", id.0.to_string()),
            ("node.data_dir", "/data".into()),
            ("cluster.name", "simulated".into()),
            ("cluster.shards", self.setup.shards.to_string()),
            ("net.listen", SimNetwork::address(id)),
            ("discovery.seeds", self.machines.addresses().join(",")),
            // Twice as long as by default: what an idle cluster does is most of what a run costs.
            ("timing.heartbeat_ms", "100".into()),
            ("timing.election_min_ms", "300".into()),
            ("timing.election_max_ms", "600".into()),
            // Small, so that full ones are compacted within a run too.
            ("log.segment_bytes", (64 << 10).to_string()),
            ("timing.settle_ms", "300".into()),
            ("timing.join_timeout_ms", "5000".into()),
            ("timing.operation_timeout_ms", "5000".into()),
        ];
        values.extend(self.setup.config.iter().cloned());
        values
    }

    fn host(self: &Arc<Self>, builder: NodeBuilder, _: &Process) -> NodeBuilder {
        (self.setup.app)(builder, &World { inner: self.clone() })
    }
}

impl World {
    // ----- what there is

    /// The seed of this run.
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.inner.seed
    }

    /// How many nodes there are, up or not.
    #[must_use]
    pub fn nodes(&self) -> u32 {
        self.inner.setup.nodes
    }

    /// How much virtual time has passed.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.inner.notes.elapsed()
    }

    /// What handlers see for the time, where no clock is wrong.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.sim(1).time()
    }

    /// Random numbers that follow from the seed, others at each call. The only ones that a test may use.
    #[must_use]
    pub fn rng(&self) -> Rng {
        self.inner.notes.fork_rng()
    }

    /// A node's entities, singletons, locks and so on; `None` while it is not up. What is asked of it
    /// directly is not among what is checked in the end: see [`entity`](Self::entity).
    ///
    /// # Panics
    /// If there is no node with this number, as all that take one.
    #[must_use]
    pub fn node(&self, node: u32) -> Option<Arc<Node>> {
        Some(self.inner.process(self.id(node))?.1)
    }

    /// A node's place in the cluster; `None` while it is not up.
    #[must_use]
    pub fn cluster(&self, node: u32) -> Option<Cluster> {
        self.inner.process(self.id(node))?.0.up().cluster
    }

    /// Whether a node's entities can be asked.
    #[must_use]
    pub fn is_up(&self, node: u32) -> bool {
        self.node(node).is_some()
    }

    /// A node's disk, for faults that are not named here.
    #[must_use]
    pub fn disk(&self, node: u32) -> Arc<SimDisk> {
        self.sim(node).disk().clone()
    }

    /// Whether the test is at its end: loops of clients end then.
    #[must_use]
    pub fn is_ending(&self) -> bool {
        self.inner.is_ending()
    }

    fn sim(&self, node: u32) -> Arc<SimEnv> {
        self.inner.place(self.id(node)).sim()
    }

    fn id(&self, node: u32) -> NodeId {
        assert!((1..=self.nodes()).contains(&node), "there is no node {node} of {}", self.nodes());
        NodeId(node)
    }

    // ----- what a test does

    /// Has so many clients do something at once, each again and again until the test ends, with a drawn
    /// pause of up to 50 ms in between. They get their number, from 0, and begin once the script waits for
    /// something, as for time to [`advance`](Self::advance).
    pub fn clients<F: Future<Output = ()> + Send + 'static>(
        &self,
        count: usize,
        client: impl Fn(World, usize) -> F + Send + Sync + 'static,
    ) {
        self.inner.notes.count("clients", count as u64);
        let client = Arc::new(client);
        for number in 0..count {
            let (world, client) = (self.clone(), client.clone());
            self.spawn(async move {
                let mut rng = world.rng();
                while !world.is_ending() {
                    world.inner.notes.count("client_calls", 1);
                    client(world.clone(), number).await;
                    sleep(Duration::from_millis(rng.below(50))).await;
                }
            });
        }
    }

    /// Has something done beside the test. It must come to an end within a minute (of virtual time) after
    /// the test does.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let inner = self.inner.clone();
        self.inner.tasks().spawn(async move {
            if AssertUnwindSafe(task).catch_unwind().await.is_err() {
                // Its text and place are noted where panics are.
                inner.violated(PANICKED.to_owned());
            }
        });
    }

    /// Lets time pass.
    pub async fn advance(&self, time: Duration) {
        sleep(time).await;
    }

    /// All wall clocks go on by so much at once, as by hours or days that nobody has to simulate: reminders
    /// and schedules that are due by then come within some seconds, and what entities remember of requests is
    /// as much older. Timers, leases and timeouts do not notice.
    pub fn pass(&self, time: Duration) {
        self.inner.say(61, || format!("{time:?} pass by all clocks"));
        (1..=self.nodes()).for_each(|node| self.sim(node).pass(time));
    }

    /// Waits until something is so. Where it is not within this time, that is a violation.
    pub async fn until(&self, what: &str, within: Duration, mut is: impl AsyncFnMut() -> bool) {
        let end = Instant::now() + within;
        while !is().await {
            if Instant::now() > end {
                return self.fail(format!("it is never so that {what}, not in {within:?}"));
            }
            sleep(LOOK).await;
        }
    }

    /// Ends the run: something is that must not be. A panic does the same.
    pub fn fail(&self, what: impl Into<String>) {
        self.inner.violated(what.into());
    }

    /// Adds a line to the trace.
    pub fn say(&self, line: impl Into<String>) {
        let line = line.into();
        let mark =
            line.bytes().fold(100, |sum, byte| crate::simulator::rng::mix(sum ^ u64::from(byte)));
        self.inner.say(mark, || line);
    }

    // ----- what goes wrong

    /// A node loses power: what was not synced may be gone.
    pub fn crash(&self, node: u32) {
        self.stop(node, Stop::Crashed, "crash");
    }

    /// A node's process is killed: what it wrote is there.
    pub fn kill(&self, node: u32) {
        self.stop(node, Stop::Killed, "kill");
    }

    fn stop(&self, node: u32, how: Stop, fault: &'static str) {
        self.inner.notes.fault(fault);
        self.inner.broken().down.insert(self.id(node));
        self.inner.stop(self.id(node), how);
    }

    /// A node is shut down in good order.
    pub async fn shut_down(&self, node: u32) {
        self.inner.notes.fault("shut_down");
        self.inner.broken().down.insert(self.id(node));
        self.inner.shut_down(self.id(node)).await;
    }

    /// Starts a node that is not up.
    pub fn restart(&self, node: u32) {
        self.inner.broken().down.remove(&self.id(node));
        self.inner.start(self.id(node), false);
    }

    /// Nothing gets from a side to the other any more, in either direction, until [`heal`](Self::heal).
    pub fn partition(&self, one: &[u32], other: &[u32]) {
        self.inner.notes.fault("partition");
        self.inner.say(53, || format!("{one:?} and {other:?} are cut off from each other"));
        for (a, b) in one.iter().flat_map(|a| other.iter().map(move |b| (*a, *b))) {
            self.cut_line(a, b);
            self.cut_line(b, a);
        }
    }

    fn cut_line(&self, from: u32, to: u32) {
        let (from, to) = (self.id(from), self.id(to));
        self.inner.broken().cut.insert((from, to));
        self.inner.machines.net.cut(from, to);
    }

    /// Nothing gets from a node to another any more, in this direction, until [`heal`](Self::heal).
    pub fn cut(&self, from: u32, to: u32) {
        self.inner.notes.fault("cut");
        self.inner.say(53, || format!("cut from node {from} to {to}"));
        self.cut_line(from, to);
    }

    /// Frames from a node to another take so long from now on.
    pub fn slow_link(&self, from: u32, to: u32, delay: Duration) {
        self.inner.notes.fault("slow_link");
        self.inner.say(57, || format!("from node {from} to {to} it takes {delay:?}"));
        self.inner.machines.net.slow(self.id(from), self.id(to), delay, 0);
    }

    /// No other node reaches a node or hears of it for a while, as where its machine stands still. It goes on
    /// by itself, and so do its calls of an [`Endpoint`](super::Endpoint).
    pub fn freeze(&self, node: u32, time: Duration) {
        self.inner.notes.fault("freeze");
        self.inner.freeze(self.id(node), time.as_millis() as u64);
    }

    /// Sets how far a node's clock is ahead of the others, in milliseconds; below 0 it is behind.
    pub fn skew_clock(&self, node: u32, ms: i64) {
        self.inner.notes.fault("skew");
        self.inner.say(58, || format!("node {node}'s clock is {ms} ms ahead"));
        self.sim(node).set_skew_ms(ms);
    }

    /// A node's disk is full from now on, until [`heal`](Self::heal).
    pub fn fill_disk(&self, node: u32) {
        self.inner.notes.fault("disk_full");
        self.inner.say(59, || format!("node {node}'s disk is full"));
        self.inner.broken().full.insert(self.id(node));
        let disk = self.disk(node);
        disk.set_capacity(Some(disk.used_bytes()));
    }

    /// A node's disk does not answer for a while, or until [`heal`](Self::heal).
    pub fn stall_disk(&self, node: u32, time: Duration) {
        self.inner.notes.fault("disk_slow");
        self.inner.say(60, || format!("node {node}'s disk stands still for {time:?}"));
        self.sim(node).stall(time);
    }

    /// A node loses power and its disk; it comes back with an empty one. Where others are without theirs as
    /// well, or not up to date, what was acknowledged may be gone: that is not the cluster's fault.
    pub fn replace_disk(&self, node: u32) {
        self.crash(node);
        self.inner.notes.fault("disk_replaced");
        self.inner.broken().full.remove(&self.id(node));
        self.inner.replace_disk(self.id(node));
        self.restart(node);
    }

    /// The network and the disks are as they were in the beginning, no clock is wrong, nobody is frozen. Nodes that
    /// are down stay down.
    pub fn heal(&self) {
        let mut broken = self.inner.broken();
        let (down, healed) = (std::mem::take(&mut broken.down), broken.healed + 1);
        *broken = Broken { down, healed, ..Broken::default() };
        drop(broken);
        self.inner.mend();
        self.inner.machines.net.restore(&self.inner.setup.net);
    }

    /// How often each fault struck so far.
    #[must_use]
    pub fn faults(&self) -> BTreeMap<&'static str, u64> {
        self.inner.notes.write_up().faults
    }
}

pub(super) type App = Arc<dyn Fn(NodeBuilder, &World) -> NodeBuilder + Send + Sync>;

pub(super) type Invariant =
    Arc<dyn Fn(World) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// How long a test may take, unless it says: a hundred times what tests take. A cluster that idles for so long is
/// simulated in some minutes at most, also where nothing is optimised: whoever waits learns the seed.
const ENDS_WITHIN: Duration = Duration::from_secs(600);

/// What is checked at the end of each run, beside what a test itself looks at.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    /// A and L: what was acknowledged is in the entity's journal, once; all answers fit one order of the
    /// commands that fits when they were asked and answered. The model is the entity's own `handle` and
    /// `apply`: a command that wrote must be in the journal as its handler decides on the state before it,
    /// and the answer to one that wrote nothing must be the handler's on the state that it saw, which the
    /// entity must have had meanwhile. Switch it off for entities whose answers depend on anything but state,
    /// command and context. Entities whose first events were deleted are left out; of those with durable
    /// state, what came before the first one that is left.
    Linearizable,
    /// C: all replicas of a shard have the same events.
    Replicas,
    /// W: an entity's events were written by one writer after the other: terms do not go back.
    SingleWriter,
    /// The ledger of commands balances on a node that shuts down: each command that was accepted was
    /// answered, refused, or its caller was gone.
    Ledger,
}

#[derive(Clone)]
pub(super) struct Setup {
    pub(super) app: App,
    pub(super) nodes: u32,
    pub(super) shards: u16,
    pub(super) net: NetConfig,
    pub(super) config: Vec<(&'static str, String)>,
    pub(super) invariants: Vec<(String, Invariant)>,
    /// What must hold all the time.
    pub(super) always: Vec<(String, Invariant)>,
    pub(super) without: BTreeSet<Check>,
    /// How long the test itself may take, and each invariant.
    pub(super) ends_within: Duration,
}

impl Setup {
    pub(super) fn checks(&self, check: Check) -> bool {
        !self.without.contains(&check)
    }
}
