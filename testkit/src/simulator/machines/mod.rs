//! Simulated machines and their processes. Each process is a complete node that runs the same code
//! as an application, with simulated dependencies injected. Processes can start, form a cluster,
//! crash, freeze and have their disks replaced.
//!
//! | module | contents |
//! |---|---|
//! | `wires` | a node's links |
//! | `place` | a machine: a disk and an optional process |
//! | `call` | calls on a process that may freeze or end |
//! | `site` | operations on machines; process startup |
//! | `whole` | the check that a cluster is fully replicated |

mod call;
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

use duractor_journal::{NodeId, ShardMap};

pub use self::{
    call::call_process,
    place::{Machine, Process},
    site::Site,
    whole::is_fully_replicated,
};
use crate::simulator::{
    disk::{DiskFaults, Keep, SimDisk},
    env::SimEnv,
    network::{NetConfig, SimNetwork},
    rng::Rng,
};

/// The log directory of each node.
pub const LOG: &str = "/data/log";

/// Identifies one process start within a run.
pub type Boot = u64;

/// The state of machines after their processes have ended, from which other runs can continue.
pub struct SavedMachines {
    disks: BTreeMap<NodeId, Arc<SimDisk>>,
    /// How long the machines ran.
    time: Duration,
}

/// All machines of a run.
pub struct Machines {
    pub net: Arc<SimNetwork>,
    pub nodes: BTreeMap<NodeId, Machine>,
    /// How often all faults have been healed.
    pub heals: Arc<AtomicU64>,
    boots: AtomicU64,
}

impl Machines {
    /// Creates `nodes` machines, numbered from 1, with empty disks of the given kind.
    pub fn new(nodes: u32, net: NetConfig, disk: &DiskFaults, rng: &mut Rng) -> Self {
        let net = SimNetwork::new(rng.next_u64(), net);
        let mut env = || SimEnv::with_faults(rng.next_u64(), disk.clone());
        let nodes = (1..=nodes).map(|n| (NodeId(n), Machine::new(NodeId(n), env()))).collect();
        Self { net, nodes, heals: Arc::default(), boots: AtomicU64::new(0) }
    }

    /// Restores machines from the state that an earlier run left.
    pub fn used(left: &SavedMachines, net: NetConfig, rng: &mut Rng) -> Self {
        let net = SimNetwork::new(rng.next_u64(), net);
        let mut env = |disk| SimEnv::used(rng.next_u64(), disk, left.time);
        let nodes =
            left.disks.iter().map(|(id, disk)| (*id, Machine::new(*id, env(disk)))).collect();
        Self { net, nodes, heals: Arc::default(), boots: AtomicU64::new(0) }
    }

    /// Captures the state of machines that ran for `time`. Their processes must have ended.
    pub fn leave(&self, time: Duration) -> SavedMachines {
        let copy = |place: &Machine| {
            let disk = place.sim().disk().fork(0);
            disk.crash_keeping(Keep::All);
            disk
        };
        SavedMachines {
            disks: self.nodes.iter().map(|(id, place)| (*id, copy(place))).collect(),
            time,
        }
    }

    /// Returns the listen addresses of all nodes.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.keys().map(|id| SimNetwork::address(*id)).collect()
    }

    /// Returns the configuration that every simulated node has.
    pub fn config(&self, id: NodeId, shards: u16) -> Vec<(&'static str, String)> {
        vec![
            ("node.number", id.0.to_string()),
            ("node.data_dir", "/data".into()),
            ("cluster.name", "simulated".into()),
            ("cluster.shards", shards.to_string()),
            ("net.listen", SimNetwork::address(id)),
            ("discovery.seeds", self.addresses().join(",")),
            ("timing.settle_ms", "300".into()),
            ("timing.operation_timeout_ms", "5000".into()),
        ]
    }

    /// Returns the setting with which a fourth node only mirrors shard 0, in about half of the seeds.
    pub fn state_replicas(shards: u16) -> (&'static str, String) {
        ("cluster.state_replicas", if shards.is_multiple_of(2) { "3" } else { "5" }.into())
    }

    fn next_boot(&self) -> Boot {
        self.boots.fetch_add(1, Ordering::Relaxed) + 1
    }
}

/// Returns the newest shard map that a running node knows.
pub fn shard_map(site: &impl Site, initial: u16) -> ShardMap {
    let maps = site.clusters().map(|cluster| cluster.shard_map());
    maps.max_by_key(ShardMap::count).unwrap_or_else(|| ShardMap::new(initial))
}
