//! Simulated machines, and the processes on them: each a whole node, with everything that an
//! application runs but for its seams. They start, form a cluster, crash, freeze and get other disks.
//!
//! | module | what it holds |
//! |---|---|
//! | `wires` | a node's links |
//! | `place` | a machine: a disk, and perhaps a process |
//! | `site` | what is done to machines |
//! | `life` | the life of a process |
//! | `whole` | whether a cluster is as it should be |

mod place;
mod site;
mod whole;
mod wires;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use duractor_journal::NodeId;

pub(crate) use self::{
    place::{Place, Process},
    site::Site,
    whole::all_whole,
};
use crate::simulator::{
    disk::{DiskFaults, Keep, SimDisk},
    env::SimEnv,
    network::{NetConfig, SimNetwork},
    rng::Rng,
};

/// Which start of a process this is, of all of a run.
pub(crate) type Boot = u64;

/// What is left of machines when their processes have ended: other runs may go on from there.
pub(crate) struct Left {
    disks: BTreeMap<NodeId, Arc<SimDisk>>,
    /// How long they ran.
    time: Duration,
}

/// All machines of a run.
pub(crate) struct Machines {
    pub(crate) net: Arc<SimNetwork>,
    pub(crate) nodes: BTreeMap<NodeId, Place>,
    boots: AtomicU64,
}

impl Machines {
    /// So many machines with empty disks of this kind, numbered from 1.
    pub(crate) fn new(nodes: u32, net: NetConfig, disk: &DiskFaults, rng: &mut Rng) -> Self {
        let net = SimNetwork::new(rng.next_u64(), net);
        let mut env = || SimEnv::with_faults(rng.next_u64(), disk.clone());
        let nodes = (1..=nodes).map(|n| (NodeId(n), Place::new(NodeId(n), env()))).collect();
        Self { net, nodes, boots: AtomicU64::new(0) }
    }

    /// Machines as others were left.
    pub(crate) fn used(left: &Left, net: NetConfig, rng: &mut Rng) -> Self {
        let net = SimNetwork::new(rng.next_u64(), net);
        let mut env = |disk| SimEnv::used(rng.next_u64(), disk, left.time);
        let nodes = left.disks.iter().map(|(id, disk)| (*id, Place::new(*id, env(disk)))).collect();
        Self { net, nodes, boots: AtomicU64::new(0) }
    }

    /// What machines leave that ran for so long. Their processes have ended.
    pub(crate) fn leave(&self, time: Duration) -> Left {
        let copy = |place: &Place| {
            let disk = place.sim().disk().fork(0);
            disk.crash_keeping(Keep::All);
            disk
        };
        Left { disks: self.nodes.iter().map(|(id, place)| (*id, copy(place))).collect(), time }
    }

    /// Where all nodes listen.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.nodes.keys().map(|id| SimNetwork::address(*id)).collect()
    }

    fn next_boot(&self) -> Boot {
        self.boots.fetch_add(1, Ordering::Relaxed) + 1
    }
}
