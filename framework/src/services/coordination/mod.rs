//! Cluster-wide locks, semaphores and barriers.
//!
//! ```text
//!   a session, on any node                           the owner of the lock's shard
//!   Lock::try_acquire ── ticket ── Acquire ────────► permits entity: holders, stored as events
//!   client-side lease state ◄────── token ────────── lease table: live sessions, in memory
//!     └── Renew, three times per lease ────────────► leases entity: one per shard, no events
//! ```
//!
//! Every change of holder is an entity event, so it is durable, and a fencing token is the sequence
//! number of such an event. A holder's liveness is not durable: leases live in the memory of the
//! shard's owner and are timed by its monotonic clock. A new owner grants every holder a full
//! lease.
//!
//! Each module uses only those listed above it:
//!
//! | Module | Contents |
//! |---|---|
//! | `ids` | session ids and tickets |
//! | `lease` | the owner's lease table: valid tickets and wait queues (pure) |
//! | `lease_manager` | a node's lease tables, one per shard and ownership epoch |
//! | `roster` | an entity's tickets, and the search for dead ones |
//! | `outcomes` | the outcomes of a barrier's past generations |
//! | `permits`, `leases` | the entities |
//! | `side` | a session's conservative view of its lease (pure) |
//! | `error` | the error type |
//! | `options` | session options |
//! | `session` | sessions and lease renewal |
//! | `wanted` | a session's tickets and their release |
//! | `deadlock` | deadlock detection |
//! | `acquire` | permit acquisition and the guard |
//! | `lock`, `semaphore` | the public handles |
//! | `barrier` | barriers and their entity |
//! | `sessions` | the registry of a node's sessions |

mod acquire;
mod barrier;
mod deadlock;
mod error;
mod ids;
mod lease;
mod lease_manager;
mod leases;
mod lock;
#[cfg(test)]
mod name_tests;
mod options;
mod outcomes;
mod permits;
mod roster;
mod semaphore;
mod session;
mod sessions;
mod side;
#[cfg(test)]
mod tests;
mod wanted;

pub use acquire::{Guard, HolderInfo};
pub use barrier::{Barrier, MAX_PARTIES};
pub use error::CoordinationError;
pub use ids::SessionId;
pub use lock::Lock;
pub use options::SessionOptions;
pub use permits::MAX_PERMITS;
pub use semaphore::Semaphore;
pub use session::Session;

pub(crate) use barrier::Barriers;
pub(crate) use leases::Leases;
pub(crate) use permits::{Holding, Inspect, Locks, Permits, Semaphores};

use std::sync::Arc;

use futures_util::future::BoxFuture;

use self::{lease_manager::LeaseManager, sessions::Sessions};
use crate::runtime::service::{Declarations, Service, Startup};

#[derive(Default)]
pub(crate) struct CoordinationService {
    /// The options of the node's own session.
    pub(crate) options: SessionOptions,
    pub(crate) sessions: Sessions,
    leases: Arc<LeaseManager>,
}

impl Service for CoordinationService {
    fn declare(&self, node: &mut Declarations) {
        node.kind(Leases { lease_manager: self.leases.clone() });
        node.kind(Permits::<Locks>::new(self.leases.clone()));
        node.kind(Permits::<Semaphores>::new(self.leases.clone()));
        node.kind(Barriers { lease_manager: self.leases.clone() });
    }

    fn attach(&mut self, node: &Startup) {
        self.leases.attach(&node.shared);
    }

    fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.sessions.settle())
    }
}
