//! The nodes of a run and the operations on them: start, crash, freeze and disk replacement.

use duractor_journal::Replication;
use duractor_testkit::__private::machines::call_process;
use futures_util::TryFutureExt;
use tokio::sync::Notify;

use super::{
    Planted,
    history::{History, Moment},
    owners::Owners,
    plan::Plan,
};
use crate::scenarios::{prelude::*, storage};

/// Timeout after which a call is abandoned with an unknown outcome.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of one run.
pub(crate) struct World {
    /// Called when a process has opened its journal.
    on_start: fn(&Arc<World>, &Arc<Process>),
    pub(crate) plan: Plan,
    pub(crate) planted: Option<Planted>,
    pub(crate) net: Arc<SimNetwork>,
    pub(crate) nodes: BTreeMap<NodeId, Node>,
    notes: Mutex<Notes>,
    /// Set when clients and fault injection must stop.
    pub(crate) ending: AtomicBool,
    pub(crate) recorder: Recorder,
}

/// The records of a run.
pub(crate) struct Notes {
    pub(crate) history: History,
    pub(crate) rng: Rng,
    /// The last known leader of each shard.
    pub(crate) leaders: Vec<NodeId>,
    /// Whether all nodes lose power at the next acknowledgement.
    pub(crate) crash_at_ack: bool,
    /// The writers pause until this time.
    pub(crate) lull_until: Option<tokio::time::Instant>,
}

/// A node: a disk and possibly a running process.
pub(crate) struct Node {
    pub(crate) id: NodeId,
    state: Mutex<NodeState>,
    frozen: AtomicBool,
    changed: Notify,
}

struct NodeState {
    sim: Arc<SimEnv>,
    incarnation: u32,
    disks: u64,
    /// Incremented whenever a process starts or stops.
    boot: u64,
    process: Option<Arc<Process>>,
    opening: bool,
    /// Whether the process found the disk corrupted.
    corrupted: bool,
}

/// A running process.
pub(crate) struct Process {
    pub(crate) node: NodeId,
    pub(crate) member: Member,
    pub(crate) log: Arc<LogJournal>,
    pub(crate) owners: Owners,
    dead: AtomicBool,
}

impl Process {
    pub(crate) fn journal(&self) -> &dyn Journal {
        &*self.log
    }

    pub(crate) fn is_dead(&self) -> bool {
        self.dead.load(Ordering::Relaxed)
    }
}

impl World {
    pub(crate) fn new(
        plan: Plan,
        planted: Option<Planted>,
        mut rng: Rng,
        print: bool,
        history: History,
        on_start: fn(&Arc<World>, &Arc<Process>),
    ) -> Arc<Self> {
        let net = SimNetwork::new(rng.next_u64(), plan.net.clone());
        let shards = usize::from(plan.log.shards);
        let node = |n| {
            let sim = Arc::new(SimEnv::with_faults(rng.next_u64(), plan.disk.clone()));
            (NodeId(n), Node::new(NodeId(n), sim))
        };
        let nodes = (1..=plan.nodes).map(node).collect();
        let notes = Notes {
            history,
            rng: rng.fork(),
            leaders: vec![NodeId(1); shards],
            crash_at_ack: false,
            lull_until: None,
        };
        Arc::new(Self {
            on_start,
            plan,
            planted,
            net,
            nodes,
            notes: Mutex::new(notes),
            ending: AtomicBool::new(false),
            recorder: Recorder::new(print),
        })
    }

    // ----- recording

    pub(crate) fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock()
    }

    pub(crate) fn tick(&self) -> Moment {
        self.notes().history.tick()
    }

    pub(crate) fn fork_rng(&self) -> Rng {
        self.notes().rng.fork()
    }

    pub(crate) fn is_ending(&self) -> bool {
        self.ending.load(Ordering::Relaxed)
    }

    /// Records a step. It always goes into the trace hash, and its text is printed only when
    /// tracing.
    pub(crate) fn log_step(&self, mark: u64, text: impl FnOnce() -> String) {
        self.recorder.log_step(mark, text);
    }

    /// Ends the run with a violation. Only the first one is kept.
    pub(crate) fn violated(&self, what: impl Into<String>) {
        self.recorder.violated(what.into());
    }

    pub(crate) fn check(&self, found: Result<(), String>) {
        if let Err(what) = found {
            self.violated(what);
        }
    }

    // ----- processes

    pub(crate) fn node(&self, id: NodeId) -> &Node {
        &self.nodes[&id]
    }

    pub(crate) fn process(&self, id: NodeId) -> Option<Arc<Process>> {
        self.nodes.get(&id)?.lock().process.clone()
    }

    pub(crate) fn processes(&self) -> Vec<Arc<Process>> {
        self.nodes.values().filter_map(|node| node.lock().process.clone()).collect()
    }

    pub(crate) fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.plan.log.shards).map(ShardId)
    }

    /// Starts a node's process unless it is running.
    pub(crate) async fn start(self: &Arc<Self>, id: NodeId) {
        let node = self.node(id);
        let (boot, sim, member) = {
            let mut state = node.lock();
            if state.process.is_some() || state.opening || state.corrupted {
                return;
            }
            state.opening = true;
            state.boot += 1;
            (state.boot, state.sim.clone(), Member { node: id, incarnation: state.incarnation })
        };
        self.log_step(2, || format!("node {id} starts as {member}"));
        sim.disk().restart();
        let transport = self.net.start(member);
        for other in self.nodes.keys() {
            transport.reach(&SimNetwork::address(*other));
        }
        let mut replication = Replication::new(transport);
        replication.timing = self.plan.timing;
        let opening =
            LogJournal::open_replicated(self.plan.log.clone(), self.env(&sim), replication)
                .inspect_ok(|log| log.enable_early_elections());
        let opened = timeout(Duration::from_secs(30), opening).await;
        {
            let mut state = node.lock();
            if state.boot != boot {
                return;
            }
            state.opening = false;
            if let Ok(Ok(log)) = opened {
                let owners = Owners::new(self.plan.log.shards);
                let dead = AtomicBool::new(false);
                let process = Arc::new(Process { node: id, member, log, owners, dead });
                state.process = Some(process.clone());
                drop(state);
                (self.on_start)(self, &process);
                return;
            }
        }
        match opened {
            Ok(Err(error)) => self.open_failed(id, &error),
            _ => self.violated(format!("S: node {id} timed out opening its log")),
        }
    }

    fn env(&self, sim: &SimEnv) -> Env {
        let late = self.planted == Some(Planted::AckBeforeFsync);
        storage::env_with(sim, late.then_some(storage::Planted::AckBeforeFsync))
    }

    fn open_failed(self: &Arc<Self>, id: NodeId, error: &JournalError) {
        self.log_step(3, || format!("node {id} failed to open its log: {error}"));
        let (failing, damaged) = self.node(id).disk_faults();
        match error {
            JournalError::Corrupt(_) if damaged => self.mark_corrupted(id),
            JournalError::Io { .. } | JournalError::Read { .. } | JournalError::Failed { .. }
                if failing =>
            {
                self.stop(id, Stop::Killed);
                self.restart_after(id, 20);
            }
            _ => self.violated(format!("S: node {id} failed to open its log: {error}")),
        }
    }

    /// Stops a node whose disk is corrupted. It stays down until the disk is replaced.
    fn mark_corrupted(&self, id: NodeId) {
        self.stop(id, Stop::Killed);
        self.node(id).lock().corrupted = true;
    }

    /// Stops a node's process if it is running. Safe to call from any context.
    pub(crate) fn stop(&self, id: NodeId, how: Stop) {
        let node = self.node(id);
        let (process, sim) = {
            let mut state = node.lock();
            state.boot += 1;
            state.opening = false;
            (state.process.take(), state.sim.clone())
        };
        if let Some(process) = &process {
            process.dead.store(true, Ordering::Relaxed);
        }
        match how {
            Stop::Killed => sim.kill(),
            Stop::Crashed => sim.crash(),
        }
        self.net.stop(id, how);
        node.frozen.store(false, Ordering::Relaxed);
        node.changed.notify_waiters();
        self.log_step(4, || format!("node {id}: {how:?}"));
        // The caller may be inside a journal callback, so drop the process on another task.
        if process.is_some() {
            tokio::spawn(async move { drop(process) });
        }
    }

    pub(crate) fn restart_after(self: &Arc<Self>, id: NodeId, ms: u64) {
        let world = self.clone();
        tokio::spawn(async move {
            sleep(Duration::from_millis(ms)).await;
            world.start(id).await;
        });
    }

    pub(crate) fn freeze(self: &Arc<Self>, id: NodeId, ms: u64) {
        let node = self.node(id);
        if node.lock().process.is_none() || node.frozen.swap(true, Ordering::Relaxed) {
            return;
        }
        self.log_step(5, || format!("node {id} freezes for {ms} ms"));
        self.net.freeze(id);
        let world = self.clone();
        tokio::spawn(async move {
            sleep(Duration::from_millis(ms)).await;
            world.thaw(id);
        });
    }

    pub(crate) fn thaw(&self, id: NodeId) {
        let node = self.node(id);
        if node.frozen.swap(false, Ordering::Relaxed) {
            self.log_step(6, || format!("node {id} resumes"));
            self.net.thaw(id);
            node.changed.notify_waiters();
        }
    }

    /// Replaces a node's disk with an empty one. Its process must have stopped.
    pub(crate) fn replace_disk(&self, id: NodeId) {
        let mut state = self.node(id).lock();
        state.disks += 1;
        let seed = state.sim.seed().wrapping_add(state.disks);
        state.sim = Arc::new(SimEnv::with_faults(seed, self.plan.disk.clone()));
        if self.planted != Some(Planted::WipedDisk) {
            state.incarnation += 1;
        }
        state.corrupted = false;
    }

    // ----- calls

    /// Makes a call on a process. Returns `None` if the process stopped before responding or did
    /// not respond within [`CALL_TIMEOUT`].
    pub(crate) fn call<T>(
        &self,
        process: &Process,
        call: impl Future<Output = T>,
    ) -> impl Future<Output = Option<T>> {
        let node = self.node(process.node);
        let is_frozen = || node.frozen.load(Ordering::Relaxed);
        call_process(&node.changed, is_frozen, || process.is_dead(), CALL_TIMEOUT, call)
    }

    /// Handles an error from a live process: checks that the injected faults explain it, and stops
    /// or restarts the node if needed.
    pub(crate) fn failed(self: &Arc<Self>, process: &Process, error: &JournalError) {
        use JournalError as E;
        if process.is_dead() {
            return;
        }
        let id = process.node;
        let (failing, damaged) = self.node(id).disk_faults();
        match error {
            E::NotLeader { .. }
            | E::Unavailable { .. }
            | E::OutcomeUnknown { .. }
            | E::StaleEpoch { .. }
            | E::WrongExpectedSeq { .. }
            | E::Membership { .. }
            | E::Busy { .. } => {}
            E::Corrupt(_) if damaged => {
                self.log_step(7, || format!("node {id} has a corrupted disk: {error}"));
                self.mark_corrupted(id);
            }
            E::Failed { .. } | E::FailedUnderWay { .. } | E::Io { .. } | E::Read { .. }
                if failing || damaged =>
            {
                self.log_step(8, || format!("node {id} has failed: {error}"));
                self.stop(id, Stop::Killed);
                self.restart_after(id, 20);
            }
            _ => self.violated(format!("S: node {id} returned an unexpected error: {error}")),
        }
    }
}

impl Node {
    fn new(id: NodeId, sim: Arc<SimEnv>) -> Self {
        let state = NodeState {
            sim,
            incarnation: 1,
            disks: 0,
            boot: 0,
            process: None,
            opening: false,
            corrupted: false,
        };
        let (frozen, changed) = (AtomicBool::new(false), Notify::new());
        Self { id, state: Mutex::new(state), frozen, changed }
    }

    fn lock(&self) -> MutexGuard<'_, NodeState> {
        self.state.lock()
    }

    pub(crate) fn sim(&self) -> Arc<SimEnv> {
        self.lock().sim.clone()
    }

    pub(crate) fn member(&self) -> Member {
        Member { node: self.id, incarnation: self.lock().incarnation }
    }

    pub(crate) fn is_corrupted(&self) -> bool {
        self.lock().corrupted
    }

    pub(crate) fn is_up(&self) -> bool {
        self.lock().process.is_some()
    }

    /// Returns whether the disk has failed a sync and whether it has flipped bits. Either allows
    /// the process to report the matching errors.
    fn disk_faults(&self) -> (bool, bool) {
        let sim = self.sim();
        (sim.disk().has_failed(), sim.disk().has_flipped_bits())
    }
}
