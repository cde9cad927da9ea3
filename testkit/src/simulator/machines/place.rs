//! A simulated machine: a disk and an optional process.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use duractor::{Node, cluster::Cluster};
use duractor_journal::NodeId;
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::Notify, task::AbortHandle, time::Instant};

use super::{Boot, call::call_process, wires::SimLinks};
use crate::simulator::env::SimEnv;

/// A simulated machine: a disk and an optional process.
pub struct Machine {
    pub id: NodeId,
    state: Mutex<MachineState>,
    pub(super) changed: Notify,
}

pub(super) struct MachineState {
    pub(super) sim: Arc<SimEnv>,
    pub(super) disks: u64,
    /// The process, set as soon as it starts.
    pub(super) process: Option<Arc<Process>>,
    /// The number of the last process that started, or 0.
    pub(super) last_boot: Boot,
    pub(super) life: Option<AbortHandle>,
    /// When the current freeze ends, if the process is frozen.
    pub(super) frozen: Option<Instant>,
}

/// A running process.
pub struct Process {
    pub node: NodeId,
    pub boot: Boot,
    pub(super) wires: Arc<SimLinks>,
    pub(super) dead: AtomicBool,
    /// Whether a graceful shutdown has begun.
    pub stopping: AtomicBool,
    pub(super) up: Mutex<Up>,
}

/// The components of a process that have started.
#[derive(Default, Clone)]
pub struct Up {
    pub cluster: Option<Cluster>,
    pub host: Option<Arc<Node>>,
}

impl Process {
    pub fn is_dead(&self) -> bool {
        self.dead.load(Ordering::Relaxed)
    }

    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    pub fn up(&self) -> Up {
        self.up.lock().clone()
    }
}

impl Machine {
    pub(super) fn new(id: NodeId, sim: SimEnv) -> Self {
        let sim = Arc::new(sim);
        let state =
            MachineState { sim, disks: 0, process: None, last_boot: 0, life: None, frozen: None };
        Self { id, state: Mutex::new(state), changed: Notify::new() }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, MachineState> {
        self.state.lock()
    }

    pub fn sim(&self) -> Arc<SimEnv> {
        self.lock().sim.clone()
    }

    pub fn last_boot(&self) -> Boot {
        self.lock().last_boot
    }

    pub fn is_up(&self) -> bool {
        self.lock().process.is_some()
    }

    pub fn is_frozen(&self) -> bool {
        self.lock().frozen.is_some()
    }

    /// Makes a call on a process of this machine. See [`call_process`].
    pub fn call<T>(
        &self,
        process: &Process,
        time_limit: Duration,
        call: impl Future<Output = T>,
    ) -> impl Future<Output = Option<T>> {
        call_process(&self.changed, || self.is_frozen(), || process.is_dead(), time_limit, call)
    }

    /// Replaces the disk with a copy of an earlier one. The process must have ended.
    pub fn put_back(&self, disk: &crate::simulator::disk::SimDisk) {
        let mut state = self.lock();
        state.disks += 1;
        state.sim.disk().scrap();
        let seed = state.sim.seed().wrapping_add(state.disks);
        state.sim = Arc::new(state.sim.with_copy_of(disk, seed));
    }

    /// Freezes the process until `until`. Returns `false` if there is no process, or it is already
    /// frozen for at least that long.
    pub(super) fn freeze(&self, until: Instant) -> bool {
        let mut state = self.lock();
        let longer = state.frozen.is_none_or(|end| end < until) && state.process.is_some();
        if longer {
            state.frozen = Some(until);
        }
        longer
    }
}
