//! A simulated machine: a disk and an optional process.

use std::{
    sync::{
        Arc, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use duractor::{Node, cluster::Cluster};
use duractor_journal::NodeId;
use tokio::{sync::Notify, task::AbortHandle, time::Instant};

use super::{Boot, call::call_process, wires::SimLinks};
use crate::simulator::{env::SimEnv, lock::Lock};

/// A simulated machine: a disk and an optional process.
pub(crate) struct Machine {
    pub(crate) id: NodeId,
    state: Lock<MachineState>,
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
pub(crate) struct Process {
    pub(crate) node: NodeId,
    pub(crate) boot: Boot,
    pub(super) wires: Arc<SimLinks>,
    pub(super) dead: AtomicBool,
    /// Whether a graceful shutdown has begun.
    pub(crate) stopping: AtomicBool,
    pub(super) up: Lock<Up>,
}

/// The components of a process that have started.
#[derive(Default, Clone)]
pub(crate) struct Up {
    pub(crate) cluster: Option<Cluster>,
    pub(crate) host: Option<Arc<Node>>,
}

impl Process {
    pub(crate) fn is_dead(&self) -> bool {
        self.dead.load(Ordering::Relaxed)
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    pub(crate) fn up(&self) -> Up {
        self.up.lock().clone()
    }
}

impl Machine {
    pub(super) fn new(id: NodeId, sim: SimEnv) -> Self {
        let sim = Arc::new(sim);
        let state =
            MachineState { sim, disks: 0, process: None, last_boot: 0, life: None, frozen: None };
        Self { id, state: Lock::new(state), changed: Notify::new() }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, MachineState> {
        self.state.lock()
    }

    pub(crate) fn sim(&self) -> Arc<SimEnv> {
        self.lock().sim.clone()
    }

    pub(crate) fn last_boot(&self) -> Boot {
        self.lock().last_boot
    }

    pub(crate) fn is_up(&self) -> bool {
        self.lock().process.is_some()
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.lock().frozen.is_some()
    }

    /// Makes a call on a process of this machine. See [`call_process`].
    pub(crate) fn call<T>(
        &self,
        process: &Process,
        time_limit: Duration,
        call: impl Future<Output = T>,
    ) -> impl Future<Output = Option<T>> {
        call_process(&self.changed, || self.is_frozen(), || process.is_dead(), time_limit, call)
    }

    /// Replaces the disk with a copy of an earlier one. The process must have ended.
    #[cfg(feature = "tools")]
    pub(crate) fn put_back(&self, disk: &crate::simulator::disk::SimDisk) {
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
