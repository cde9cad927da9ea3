//! A cache of read-only states, built from the local replica, of entities that this node does not
//! run.
//!
//! A replica state handles only read-only commands, and catches up with the log on demand. It
//! serves stale reads ([`Ask::stale`](crate::entities::Ask::stale)), and lets a node that is about to receive
//! a shard preload its hottest entities. When an entity starts on this node, it takes over its
//! replica state and replays only the newest events.

use std::{collections::BTreeMap, sync::Arc};

use duractor_journal::{EntityId, Seq};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use crate::entity::{erased_effect::BoxEnvelope, state_machine::StateMachine};

/// The maximum number of cached states per kind. Above it, the least recently used is evicted.
const MAX_ENTRIES: usize = 1024;
/// How long an unused state stays cached, in milliseconds.
const KEEP_MS: u64 = 10_000;

/// A replica state, locked by one reader at a time. `None` until it is first loaded.
pub(crate) type ReplicaState = Arc<tokio::sync::Mutex<Option<Box<StateMachine>>>>;

/// Operations on an entity's replica state.
pub(crate) trait ReplicaRead {
    /// Catches the state up with this node's replica.
    fn refresh(self: Arc<Self>) -> BoxFuture<'static, ()>;

    /// Runs a read-only command on the refreshed state and sends its reply. Returns the revision
    /// that it saw.
    fn inspect(self: Arc<Self>, envelope: BoxEnvelope) -> BoxFuture<'static, Seq>;
}

/// The cached replica states of one kind.
#[derive(Default)]
pub(crate) struct ReplicaCache {
    entries: Mutex<BTreeMap<EntityId, Entry>>,
}

struct Entry {
    replica_state: ReplicaState,
    used: u64,
}

impl ReplicaCache {
    /// Returns an entity's replica state, creating it if needed. `now` is in milliseconds.
    pub(crate) fn get(&self, id: &EntityId, now: u64) -> ReplicaState {
        let mut entries = self.entries.lock();
        if let Some(entry) = entries.get_mut(id) {
            entry.used = now;
            return entry.replica_state.clone();
        }
        if entries.len() >= MAX_ENTRIES
            && let Some(oldest) = entries.iter().min_by_key(|(_, entry)| entry.used)
        {
            let oldest = oldest.0.clone();
            entries.remove(&oldest);
        }
        let replica_state = ReplicaState::default();
        entries.insert(id.clone(), Entry { replica_state: replica_state.clone(), used: now });
        replica_state
    }

    /// Removes an entity's replica state and returns it, unless it is being read.
    pub(crate) fn take(&self, id: &EntityId) -> Option<Box<StateMachine>> {
        let Entry { replica_state, .. } = self.entries.lock().remove(id)?;
        replica_state.try_lock().ok()?.take()
    }

    pub(crate) fn clear(&self) {
        self.entries.lock().clear();
    }

    /// Evicts states that have not been used recently.
    pub(crate) fn sweep(&self, now: u64) {
        self.entries.lock().retain(|_, entry| entry.used + KEEP_MS > now);
    }
}
