//! Erasure: removing an entity's data from every node, for example to honor a person's request.
//!
//! [`Node::erase`](crate::Node::erase) commits an erasure. From then on, commands to the entity
//! fail with [`AskError::Erased`](crate::AskError::Erased). Every node then removes the data from
//! its files in the background, and [`ErasureStatus`] shows when all have. `docs/guides/deleting.md` lists
//! what remains.

// | Module | Contents |
// |---|---|
// | `model`, `wire` | the public types, and the messages between nodes |
// | `register` | the events of a shard's register, and their sum in memory |
// | `state` | a node's counters |
// | `service` | a node's copy of the registers |
// | `request`, `caller` | committing an erasure on the owner, and asking for it |
// | `copied` | repeating the erasures of another site |
// | `elsewhere` | waiting for the backups and the other sites |
// | `tenant` | erasing all entities of a tenant |
// | `references` | removing the key from wakeup indexes and transaction coordinators |
// | `owner` | taking a shard's erasures through their stages |
// | `purge` | removing the data from this node's files |
// | `task` | running `owner` and `purge` when there is work |
pub(crate) mod caller;
pub(crate) mod copied;
pub(crate) mod elsewhere;
mod expiry;
mod model;
mod owner;
mod purge;
mod references;
mod register;
mod request;
pub(crate) mod service;
pub(crate) mod state;
mod task;
pub(crate) mod tenant;
pub(crate) mod wire;

pub use duractor_journal::erasure::{Erasure, is_erased, record, record_all};
pub use model::{EraseError, ErasureStage, ErasureStatus, PendingNode, TenantErasure};

use std::sync::{Arc, OnceLock, Weak, atomic::Ordering::Relaxed};

use duractor_journal::ShardId;
use futures_util::future::BoxFuture;

use self::{service::Erasures, state::ErasureState};
use crate::{
    config::{Config, ErasureSection},
    runtime::{
        inbound::RateLimit,
        metrics::{collect::Collected, names},
        node_context::NodeContext,
        service::{Declarations, Service, Starting, Startup},
        supervisor::{Root, keep},
    },
    sharding::router::ClientAccess,
};

#[derive(Default)]
pub(crate) struct ErasureService {
    pub(crate) settings: Option<ErasureSection>,
    /// Held until the task owns it.
    erasures: Option<Arc<Erasures>>,
}

impl Service for ErasureService {
    fn configure(&mut self, config: &Config) {
        self.settings = Some(config.erasure.clone());
    }

    fn declare(&self, node: &mut Declarations) {
        node.state(ErasureState::default());
        node.state(OnceLock::<Weak<Erasures>>::new());
        node.command(ClientAccess::Denied, RateLimit::Counted, request::inbound);
        node.metrics.push(metrics);
        node.split.guards.push(check_split);
    }

    fn attach(&mut self, node: &Startup) {
        let settings = self.settings.take().or_else(|| Some(node.config()?.erasure.clone()));
        node.shared.observed.readers.set_erasure_settings(settings.unwrap_or_default());
        self.erasures = Some(Erasures::new(&node.shared, node.cluster.clone()));
    }

    fn start<'a>(&'a mut self, node: &'a Startup, root: &'a Root) -> Starting<'a> {
        Box::pin(async move {
            match self.erasures.take() {
                Some(erasures) if !node.quiet => keep(root, task::start(erasures)),
                _ => Ok(()),
            }
        })
    }
}

fn metrics(out: &mut Collected, shared: &NodeContext) {
    let state = shared.state::<ErasureState>();
    out.gauge(names::ERASURES_PENDING, shared.observed.pending_erasures.load(Relaxed));
    out.gauge(names::ERASURES_OVERDUE, state.overdue.load(Relaxed));
    out.counter(names::PURGES, state.purges.load(Relaxed));
}

/// Prevents the split of a shard with an incomplete erasure, whose stages are recorded there.
fn check_split(shared: &NodeContext, shard: ShardId) -> BoxFuture<'_, Result<(), String>> {
    Box::pin(async move {
        let erasures = Erasures::of(shared).ok_or("the node is shutting down")?;
        match erasures.incomplete(shard).await.map_err(|error| error.to_string())? {
            0 => Ok(()),
            count => Err(format!("it has incomplete erasures ({count})")),
        }
    })
}
