//! The context shared by all entities of a node: its stores, and its other parts in groups.
//!
//! The builder opens the stores and then constructs the context. The services prepare on it, and
//! only then are the [`Entities`] built.

mod admission;
mod capacity;
mod entities;
mod releases;
mod shards;
mod status;
mod time;

use std::{
    any::Any,
    panic::AssertUnwindSafe,
    sync::{Arc, OnceLock, Weak},
};

use duractor_journal::{Env, Journal, Limits, SharedShardMap, Term, encryption::Keyring};
use duractor_snapshot::SnapshotStore;
use tokio::{runtime::Handle, sync::SetOnce};

pub(crate) use self::{
    admission::Admission,
    capacity::Capacity,
    entities::{
        AllKinds, DynRegistry, Entities, IndexCallback, Spawn, Supervised, WakeupScheduler,
    },
    releases::Releases,
    shards::{CLAIM_TIMEOUT, OwnershipGuard, OwnershipMessage, Shard, Shards, not_claimed},
    status::Status,
    time::Time,
};
use crate::{
    cluster::{
        controller::mirror::{Mirror, SystemStreams},
        model::{lineage::Lineage, load::Load},
    },
    entity::trace::Tracer,
    runtime::{
        feeds::Feeds, lineage_watch::LineageWatch, observed::Observed, write_gate::WriteGate,
    },
    sharding::{router::Router, snapshot_replication::SnapshotReplicator},
    support::handover::Handover,
};

/// A handle of the running node, whose type this layer cannot name.
pub(crate) type NodeSlot = Arc<AssertUnwindSafe<SetOnce<Weak<dyn Any + Send + Sync>>>>;

/// The states of a node's services, one of each type.
pub(crate) type States = Vec<Box<dyn Any + Send + Sync>>;

/// The components and status shared across one node.
pub(crate) struct NodeContext {
    pub(crate) env: Env,
    /// The node's runtime, for work that must outlive the caller's runtime.
    pub(crate) runtime: Handle,
    pub(crate) journal: Arc<dyn Journal>,
    /// The journal's shard map.
    pub(crate) map: SharedShardMap,
    pub(crate) snapshots: Arc<dyn SnapshotStore>,
    /// The replicator for snapshots, if there are other nodes.
    pub(crate) replicator: Option<Arc<SnapshotReplicator>>,
    /// The router to entities on other nodes, if there are any.
    pub(crate) router: Option<Arc<Router>>,
    pub(crate) limits: Limits,
    /// Set if the node's data is encrypted.
    pub(crate) keyring: Option<Keyring>,
    /// Every write to an application's entity must be reported here.
    pub(crate) feeds: Arc<Feeds>,
    pub(crate) write_gate: WriteGate,
    /// Runs what follows a commit on [`runtime`](Self::runtime).
    pub(crate) commits: Arc<Handover<Box<dyn FnOnce() + Send>>>,
    /// The lineage of the writer epochs. See also [`current_lineage`](Self::current_lineage).
    pub(crate) lineage: LineageWatch,
    pub(crate) mirror: Arc<Mirror>,
    pub(crate) admission: Arc<dyn Admission>,
    pub(crate) states: States,
    /// The load on each shard.
    pub(crate) load: Arc<Load>,
    pub(crate) tracer: Option<Arc<dyn Tracer>>,
    pub(crate) time: Time,
    pub(crate) capacity: Capacity,
    pub(crate) releases: Releases,
    pub(crate) observed: Observed,
    pub(crate) status: Status,
    /// Set just before the node claims its first shard.
    pub(crate) entities: OnceLock<Entities>,
    /// The running node, once it has started.
    pub(crate) node: NodeSlot,
}

impl NodeContext {
    /// Returns the reader of the streams of shard 0 that every member has.
    pub(crate) fn system_streams(&self) -> SystemStreams<'_> {
        SystemStreams { journal: &*self.journal, mirror: &self.mirror }
    }

    /// Returns the state that a service has declared. This is a short search without a lock.
    pub(crate) fn state<T: Any>(&self) -> &T {
        self.states.iter().find_map(|it| it.downcast_ref()).expect("a service declares this state")
    }

    /// Returns the lineage, which a change of the role changes while the node runs.
    pub(crate) fn current_lineage(&self) -> Lineage {
        self.admission.lineage(self.lineage.state().lineage).0
    }

    /// Returns the number that stands for a writer epoch in fencing tokens.
    pub(crate) fn token_epoch(&self, epoch: Term) -> Term {
        Term(epoch.0 + self.admission.lineage(self.lineage.state().lineage).1)
    }
}
