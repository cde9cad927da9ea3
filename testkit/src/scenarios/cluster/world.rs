//! The state of one run: its machines, the application on them, and the recorded observations.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use duractor::{AskError, Env, NodeBuilder, cluster::balance::Rules};
use duractor_journal::{JournalError, NodeId, ShardMap};
use tokio::{sync::Notify, time::Instant};

use super::{
    Planted,
    history::{History, Moment},
    plan::Plan,
    records::{
        barriers::Barriers, calls::Calls, deliveries::Deliveries, locks::Locks,
        schedules::Schedules,
    },
    resource::Resource,
};
use crate::{
    scenarios::{bank::Book, storage},
    simulator::splits,
    simulator::{
        env::{SIM_START, SimEnv},
        faults,
        machines::{Boot, Machines, Process, Site},
        network::{SimNetwork, Stop},
        report::Trace,
        rng::Rng,
    },
};

/// Name of the counter of corrupted logs.
pub(super) const LOGS_CORRUPTED: &str = "logs_rotted";

/// The state of one run.
pub(crate) struct World {
    set_up: SetUp,
    pub(crate) plan: Plan,
    pub(super) planted: Option<Planted>,
    pub(crate) machines: Machines,
    pub(crate) resource: Arc<Resource>,
    pub(crate) locks: Locks,
    pub(crate) book: Book,
    pub(crate) deliveries: Deliveries,
    pub(crate) schedules: Schedules,
    pub(crate) calls: Calls,
    pub(crate) barriers: Barriers,
    notes: Mutex<Observations>,
    /// Whether all nodes lose power at the next acknowledgement.
    pub(super) crash_at_ack: AtomicBool,
    /// Whether workloads and fault injection should stop.
    ending: AtomicBool,
    /// Notified when a violation is found.
    pub(crate) over: Notify,
    begun: Instant,
}

/// The recorded observations of a run.
pub(crate) struct Observations {
    pub(crate) history: History,
    pub(crate) trace: Trace,
    rng: Rng,
    /// Generator for the optional workloads.
    extra_rng: Rng,
    pub(crate) faults: BTreeMap<&'static str, u64>,
    pub(crate) counts: BTreeMap<&'static str, u64>,
    pub(crate) violation: Option<String>,
}

impl World {
    pub(crate) fn shard_map(&self) -> ShardMap {
        splits::shard_map(self, self.plan.shards)
    }

    pub(crate) fn new(
        plan: Plan,
        planted: Option<Planted>,
        mut rng: Rng,
        print: bool,
        set_up: SetUp,
    ) -> Arc<Self> {
        let machines = Machines::new(plan.nodes, plan.net.clone(), &plan.disk, &mut rng);
        let notes = Observations {
            history: History::default(),
            trace: Trace::new(print),
            rng: rng.fork(),
            extra_rng: Rng::new(plan.extra.seed),
            faults: BTreeMap::new(),
            counts: BTreeMap::new(),
            violation: None,
        };
        Arc::new(Self {
            set_up,
            plan,
            planted,
            machines,
            resource: Arc::default(),
            locks: Locks::default(),
            book: Book::default(),
            deliveries: Deliveries::default(),
            schedules: Schedules::default(),
            calls: Calls::default(),
            barriers: Barriers::default(),
            notes: Mutex::new(notes),
            crash_at_ack: AtomicBool::new(false),
            ending: AtomicBool::new(false),
            over: Notify::new(),
            begun: Instant::now(),
        })
    }

    // ----- recording

    pub(crate) fn notes(&self) -> MutexGuard<'_, Observations> {
        self.notes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn tick(&self) -> Moment {
        self.notes().history.tick()
    }

    pub(crate) fn fork_rng(&self) -> Rng {
        self.notes().rng.fork()
    }

    /// Like [`fork_rng`](Self::fork_rng), for the optional workloads.
    pub(crate) fn extra_rng(&self) -> Rng {
        self.notes().extra_rng.fork()
    }

    /// Picks a random node.
    pub(crate) fn any_node(&self, rng: &mut Rng) -> NodeId {
        NodeId(1 + rng.below(u64::from(self.plan.nodes)) as u32)
    }

    /// Returns the time of an unskewed clock that started with the run, in milliseconds.
    pub(crate) fn clock_ms(&self) -> u64 {
        SIM_START.0 + self.begun.elapsed().as_millis() as u64
    }

    pub(crate) fn is_ending(&self) -> bool {
        self.ending.load(Ordering::Relaxed)
    }

    pub(crate) fn end(&self) {
        self.ending.store(true, Ordering::Relaxed);
    }

    /// Records a trace event: always in the hash, and as text if tracing is enabled.
    pub(crate) fn log_step(&self, mark: u64, text: impl FnOnce() -> String) {
        let now = self.begun.elapsed();
        let mut notes = self.notes();
        notes.trace.mix(mark ^ (now.as_millis() as u64) << 32);
        notes.trace.line(|| format!("{:>8.3} s  {}", now.as_secs_f64(), text()));
    }

    pub(crate) fn fault(&self, kind: &'static str) {
        *self.notes().faults.entry(kind).or_default() += 1;
    }

    pub(crate) fn count(&self, what: &'static str) {
        self.add(what, 1);
    }

    pub(crate) fn add(&self, what: &'static str, many: u64) {
        *self.notes().counts.entry(what).or_default() += many;
    }

    /// Ends the run with a violation. Only the first one is reported.
    pub(crate) fn violated(&self, what: impl Into<String>) {
        let what = what.into();
        self.log_step(1, || format!("VIOLATION {what}"));
        for process in self.processes() {
            let Some(cluster) = process.up().cluster else { continue };
            let (node, peers) = (process.node, cluster.transport().peers());
            self.log_step(0, || format!("node {node} sees {peers:?}: {:?}", cluster.status()));
        }
        self.notes().violation.get_or_insert(what);
        self.over.notify_one();
    }

    // ----- injected faults

    /// Records an acknowledgement, which triggers a pending power loss of all nodes.
    pub(super) fn on_ack(self: &Arc<Self>) {
        if self.crash_at_ack.swap(false, Ordering::Relaxed) && !self.is_ending() {
            faults::crash_at_ack(self, self.fork_rng());
        }
    }

    /// Returns whether an error is transient or explained by a disk fault. A node whose log has
    /// stopped is restarted shortly, and corruption may still be reported after the disk was
    /// replaced.
    pub(super) fn is_expected_error(&self, error: &AskError) -> bool {
        match error {
            AskError::Quarantined { .. } | AskError::Journal(JournalError::Corrupt(_)) => {
                self.notes().counts.contains_key(LOGS_CORRUPTED)
                    || self
                        .machines
                        .nodes
                        .values()
                        .any(|place| place.sim().disk().has_flipped_bits())
            }
            AskError::NodeFailed { .. } | AskError::Journal(_) => {
                self.machines.nodes.values().any(|place| place.sim().disk().has_failed())
            }
            // Any of the above, as text.
            AskError::Remote { .. } => true,
            error => error.is_transient(),
        }
    }

    // ----- processes

    pub(super) fn place_of(&self, boot: Boot) -> Option<NodeId> {
        self.processes().iter().find(|process| process.boot == boot).map(|process| process.node)
    }
}

impl Site for World {
    fn machines(&self) -> &Machines {
        &self.machines
    }

    fn log_step(&self, mark: u64, text: impl FnOnce() -> String) {
        World::log_step(self, mark, text);
    }

    fn violated(&self, what: String) {
        World::violated(self, what);
    }

    fn start_failed(&self) {
        self.count("starts_failed");
    }

    /// Restarts the process if a disk fault explains the failure, as often as necessary.
    fn disk_unusable(self: &Arc<Self>, process: &Process, what: String) {
        if process.is_dead() {
            return;
        }
        let sim = self.place(process.node).sim();
        if !sim.disk().has_failed() && !sim.disk().has_flipped_bits() {
            return World::violated(self, what);
        }
        World::log_step(self, 10, || what);
        self.stop(process.node, Stop::Killed);
        self.restart_after(process.node, 20);
    }

    fn stopped(&self, boot: Boot) {
        self.resource.stopped(boot);
    }

    fn env(&self, sim: &SimEnv) -> Env {
        let mut env = sim.env();
        let late = self.planted == Some(Planted::AckBeforeFsync);
        let bug = late.then_some(storage::Planted::AckBeforeFsync);
        env.disk = storage::wrap(env.disk, bug);
        env
    }

    fn rules(&self) -> Option<Rules> {
        // A run lasts only seconds and generates little load.
        let rules = Rules { margin_percent: 20, least_per_s: 5, hold_ms: 400, pause_ms: 800 };
        self.plan.extra.balanced.then_some(rules)
    }

    fn config(&self, id: NodeId) -> Vec<(&'static str, String)> {
        config(self, id)
    }

    fn host(self: &Arc<Self>, builder: NodeBuilder, process: &Process) -> NodeBuilder {
        let sim = self.place(process.node).sim();
        // A node that considers its log damaged rejoins as a new member, which would hide a false
        // positive.
        let files = sim.disk().files();
        let aside = files.iter().any(|(path, _)| path.starts_with("/data.damaged-1"));
        if aside && !sim.disk().has_flipped_bits() {
            World::violated(self, format!("S: node {} set an intact log aside", process.node));
        }
        (self.set_up)(self, builder, process)
    }
}

/// Returns a node's configuration.
fn config(world: &World, id: NodeId) -> Vec<(&'static str, String)> {
    let (heartbeat, min, max) = world.plan.timing_ms;
    let (zone, rack, weight) = &world.plan.sites[id.0 as usize - 1];
    vec![
        ("node.zone", zone.clone()),
        ("node.rack", rack.clone()),
        ("node.weight", weight.to_string()),
        ("cluster.moves", world.plan.moves.to_string()),
        ("cluster.replace_after_ms", world.plan.replace_after_ms.to_string()),
        ("node.number", id.0.to_string()),
        ("node.data_dir", "/data".into()),
        ("cluster.name", "simulated".into()),
        ("cluster.shards", world.plan.shards.to_string()),
        ("net.listen", SimNetwork::address(id)),
        ("discovery.seeds", world.machines.addresses().join(",")),
        ("timing.heartbeat_ms", heartbeat.to_string()),
        ("timing.election_min_ms", min.to_string()),
        ("timing.election_max_ms", max.to_string()),
        ("timing.settle_ms", "300".into()),
        // Bootstrapping waits twice this long to make sure that no cluster exists yet.
        ("timing.peer_timeout_ms", "250".into()),
        ("timing.join_timeout_ms", "5000".into()),
        ("timing.operation_timeout_ms", "5000".into()),
        ("log.segment_bytes", world.plan.segment_bytes.to_string()),
    ]
}

/// Registers the workloads on a node that is starting.
type SetUp = fn(&Arc<World>, NodeBuilder, &Process) -> NodeBuilder;
