//! The state of one run: its machines, the application on them, and the recorded observations.

use std::fmt::Display;

use duractor::{EntityRef, cluster::balance::Rules};
use duractor_journal::ShardMap;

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
use crate::scenarios::{bank::Book, faults, prelude::*, storage};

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
    pub(crate) deliveries: Mutex<Deliveries>,
    pub(crate) schedules: Schedules,
    pub(crate) calls: Calls,
    pub(crate) barriers: Barriers,
    notes: Mutex<Observations>,
    /// Whether all nodes lose power at the next acknowledgement.
    pub(super) crash_at_ack: AtomicBool,
    /// Whether workloads and fault injection should stop.
    ending: AtomicBool,
    pub(crate) recorder: Recorder,
}

/// The recorded observations of a run.
pub(crate) struct Observations {
    pub(crate) history: History,
    rng: Rng,
    /// Generator for the optional workloads.
    extra_rng: Rng,
}

impl World {
    pub(crate) fn shard_map(&self) -> ShardMap {
        shard_map(self, self.plan.shards)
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
            rng: rng.fork(),
            extra_rng: Rng::new(plan.extra.seed),
        };
        Arc::new(Self {
            set_up,
            plan,
            planted,
            machines,
            resource: Arc::default(),
            locks: Locks::default(),
            book: Book::default(),
            deliveries: Mutex::default(),
            schedules: Schedules::default(),
            calls: Calls::default(),
            barriers: Barriers::default(),
            notes: Mutex::new(notes),
            crash_at_ack: AtomicBool::new(false),
            ending: AtomicBool::new(false),
            recorder: Recorder::new(print),
        })
    }

    // ----- recording

    pub(crate) fn notes(&self) -> MutexGuard<'_, Observations> {
        self.notes.lock()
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

    /// Pauses a client for a random time of up to `factor` times the plan's pause.
    pub(crate) async fn pause(&self, factor: u64, rng: &mut Rng) {
        sleep(Duration::from_millis(rng.below(factor * self.plan.pause_ms + 1))).await;
    }

    /// Returns a reference to an entity on a node. A failure is a violation.
    pub(crate) fn find<E: EventSourced>(
        &self,
        host: &Node,
        key: impl Display,
    ) -> Option<EntityRef<E>> {
        let found = host.entity::<E>(&key.to_string());
        if let Err(error) = &found {
            self.violated(format!("failed to get a reference to {} {key}: {error}", E::KIND));
        }
        found.ok()
    }

    /// Returns the time of an unskewed clock that started with the run, in milliseconds.
    pub(crate) fn clock_ms(&self) -> u64 {
        SIM_START.0 + self.recorder.elapsed().as_millis() as u64
    }

    pub(crate) fn is_ending(&self) -> bool {
        self.ending.load(Ordering::Relaxed)
    }

    pub(crate) fn end(&self) {
        self.ending.store(true, Ordering::Relaxed);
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
        let mut sims = self.machines.nodes.values().map(|place| place.sim());
        match error {
            AskError::Quarantined { .. } | AskError::Journal(JournalError::Corrupt(_)) => {
                self.recorder.report().counts.contains_key(LOGS_CORRUPTED)
                    || sims.any(|sim| sim.disk().has_flipped_bits())
            }
            AskError::NodeFailed { .. } | AskError::Journal(_) => {
                sims.any(|sim| sim.disk().has_failed())
            }
            // Any of the above, as text.
            AskError::Remote { .. } => true,
            error => error.is_transient(),
        }
    }

    /// Records the error of a check as a violation.
    pub(super) fn check(&self, found: Result<(), String>) {
        if let Err(violation) = found {
            self.violated(violation);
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

    fn violated(&self, what: impl Into<String>) {
        self.recorder.violated(what.into());
        for process in self.processes() {
            let Some(cluster) = process.up().cluster else { continue };
            let (node, peers) = (process.node, cluster.transport().peers());
            self.log_step(0, || format!("node {node} sees {peers:?}: {:?}", cluster.status()));
        }
    }

    /// Restarts the process if a disk fault explains the failure, as often as necessary.
    fn disk_unusable(self: &Arc<Self>, process: &Process, what: String) {
        if process.is_dead() {
            return;
        }
        let sim = self.place(process.node).sim();
        if !sim.disk().has_failed() && !sim.disk().has_flipped_bits() {
            return self.violated(what);
        }
        self.log_step(10, || what);
        self.stop(process.node, Stop::Killed);
        self.restart_after(process.node, 20);
    }

    fn stopped(&self, boot: Boot) {
        self.resource.stopped(boot);
    }

    fn env(&self, sim: &SimEnv) -> Env {
        let late = self.planted == Some(Planted::AckBeforeFsync);
        storage::env_with(sim, late.then_some(storage::Planted::AckBeforeFsync))
    }

    fn rules(&self) -> Option<Rules> {
        // A run lasts only seconds and generates little load.
        let rules = Rules { margin_percent: 20, least_per_s: 5, hold_ms: 400, pause_ms: 800 };
        self.plan.extra.balanced.then_some(rules)
    }

    fn config(&self, id: NodeId) -> Vec<(&'static str, String)> {
        let (heartbeat, min, max) = self.plan.timing_ms;
        let (zone, rack, weight) = &self.plan.sites[id.0 as usize - 1];
        let mut config = self.machines.config(id, self.plan.shards);
        config.push(Machines::state_replicas(self.plan.shards));
        config.extend([
            ("node.zone", zone.clone()),
            ("node.rack", rack.clone()),
            ("node.weight", weight.to_string()),
            ("cluster.moves", self.plan.moves.to_string()),
            ("cluster.replace_after_ms", self.plan.replace_after_ms.to_string()),
            ("timing.heartbeat_ms", heartbeat.to_string()),
            ("timing.election_min_ms", min.to_string()),
            ("timing.election_max_ms", max.to_string()),
            // Bootstrapping waits twice this long to make sure that no cluster exists yet.
            ("timing.peer_timeout_ms", "250".into()),
            ("timing.join_timeout_ms", "5000".into()),
            ("log.segment_bytes", self.plan.segment_bytes.to_string()),
        ]);
        config
    }

    fn host(self: &Arc<Self>, builder: NodeBuilder, process: &Process) -> NodeBuilder {
        let sim = self.place(process.node).sim();
        // A node that considers its log damaged rejoins as a new member, which would hide a false
        // positive.
        let files = sim.disk().files();
        let aside = files.iter().any(|(path, _)| path.starts_with("/data.damaged-1"));
        if aside && !sim.disk().has_flipped_bits() {
            self.violated(format!("S: node {} set an intact log aside", process.node));
        }
        (self.set_up)(self, builder, process)
    }
}

/// Registers the workloads on a node that is starting.
type SetUp = fn(&Arc<World>, NodeBuilder, &Process) -> NodeBuilder;
