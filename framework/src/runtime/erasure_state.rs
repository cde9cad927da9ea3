//! The part of a node's erasure state that projections and metrics share.

use std::{
    collections::BTreeMap,
    sync::{Mutex, OnceLock, PoisonError, atomic::AtomicU64},
};

use duractor_journal::{Position, ShardId};

use crate::config::ErasureSection;

/// The name of a projection, and the kind that it follows.
pub(crate) type Projected = (&'static str, &'static str);

#[derive(Default)]
pub(crate) struct ErasureState {
    setup: OnceLock<(ErasureSection, Vec<Projected>)>,
    /// How far each projection has read each shard on this node.
    reached: Mutex<BTreeMap<(ShardId, &'static str), Position>>,
    /// The incomplete erasures in the shards that this node owns, and the overdue ones among them.
    pub(crate) pending: AtomicU64,
    pub(crate) overdue: AtomicU64,
    /// The completed purges of this node's files.
    pub(crate) purges: AtomicU64,
}

impl ErasureState {
    /// Sets the settings and the registered projections. Only the first call has an effect.
    pub(crate) fn set_up(&self, settings: ErasureSection, projections: Vec<Projected>) {
        self.setup.get_or_init(|| (settings, projections));
    }

    pub(crate) fn settings(&self) -> ErasureSection {
        self.setup.get().map(|(settings, _)| settings.clone()).unwrap_or_default()
    }

    /// Records that a projection has handled a shard's records up to a position.
    pub(crate) fn reach(&self, shard: ShardId, name: &'static str, position: Position) {
        let mut reached = self.reached.lock().unwrap_or_else(PoisonError::into_inner);
        reached.insert((shard, name), position);
    }

    /// Returns the projections of a kind that have not reached a position.
    pub(crate) fn behind(
        &self,
        kind: &str,
        shard: ShardId,
        position: Position,
    ) -> Vec<&'static str> {
        let reached = self.reached.lock().unwrap_or_else(PoisonError::into_inner);
        let all = self.setup.get().into_iter().flat_map(|(_, projections)| projections);
        let names = all.filter(|(_, of)| *of == kind).map(|(name, _)| *name);
        names.filter(|name| reached.get(&(shard, *name)).is_none_or(|at| *at < position)).collect()
    }
}
