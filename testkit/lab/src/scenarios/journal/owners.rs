//! The in-memory state of a process for each shard that it owns.

use tokio::sync::Mutex;

use crate::scenarios::prelude::*;

/// The owners of all shards in one process.
pub(crate) struct Owners {
    pub(crate) shards: Vec<ShardState>,
}

#[derive(Default)]
pub(crate) struct ShardState {
    /// Incremented on every ownership change.
    pub(crate) changes: AtomicU64,
    /// Like `changes`, but counted without waiting for `owner`.
    pub(crate) reported: AtomicU64,
    /// The change after which this process was the only owner, or zero.
    pub(crate) exclusive: AtomicU64,
    pub(crate) owner: Mutex<Owner>,
}

#[derive(Default)]
pub(crate) struct Owner {
    pub(crate) epoch: Option<Term>,
    pub(crate) entities: BTreeMap<usize, LoadedEntity>,
}

/// An entity that the owner is writing to.
pub(crate) struct LoadedEntity {
    /// Its last sequence number, including submitted events.
    pub(crate) head: Seq,
    /// Requests that took effect.
    pub(crate) done: BTreeMap<usize, (Seq, Position)>,
    pub(crate) in_flight: BTreeSet<usize>,
    /// Distinguishes this load of the entity from later ones.
    pub(crate) generation: u64,
}

impl Owners {
    pub(crate) fn new(shards: u16) -> Self {
        Self { shards: (0..shards).map(|_| ShardState::default()).collect() }
    }

    pub(crate) fn slot(&self, shard: ShardId) -> &ShardState {
        &self.shards[usize::from(shard.0)]
    }

    /// Returns this process's writer epoch, if it owns the shard.
    pub(crate) async fn epoch(&self, shard: ShardId) -> Option<Term> {
        self.slot(shard).owner.lock().await.epoch
    }
}
