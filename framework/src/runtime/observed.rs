//! What a node keeps track of for operators: quarantines, prepared entities and singletons.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use duractor_journal::{EntityId, ShardId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::{
    entity::txn::TxId,
    runtime::{erasure_state::ErasureState, readers::Readers, stores::Stores},
    support::listing::{Listed, Listing},
};

/// A node's tables and counters. Nothing here is stored.
#[derive(Default)]
pub(crate) struct Observed {
    pub(crate) quarantined: Arc<Listing<EntityId, (Arc<str>, Timestamp)>>,
    /// The entities that wait for a transaction's decision, and since when this node knows it.
    pub(crate) prepared: Arc<Listing<EntityId, (TxId, Timestamp)>>,
    /// All registered singletons by name, wherever they run.
    pub(crate) singletons: Arc<Listing<Arc<str>, SingletonRuns>>,
    /// The number of events and snapshots in the exports that this node served.
    pub(crate) exported: AtomicU64,
    /// The number of events that imports wrote to this node's shards.
    pub(crate) imported: AtomicU64,
    /// The number of changes that event queries on this node yielded.
    pub(crate) query_yielded: AtomicU64,
    /// The number of records that this node read as an owner for other readers.
    pub(crate) query_sent: AtomicU64,
    /// The number of times that an entity was quarantined.
    pub(crate) quarantines: AtomicU64,
    pub(crate) stores: Arc<Stores>,
    /// The number of deliveries that were abandoned.
    pub(crate) abandoned: AtomicU64,
    pub(crate) erasure: ErasureState,
    pub(crate) readers: Readers,
    /// The number of deletions of entities that were committed.
    pub(crate) deletions: AtomicU64,
    /// The number of times that a shard's data was removed because the shard had moved away.
    pub(crate) reclaimed: AtomicU64,
}

/// The quarantine of one entity, which is listed until this is dropped.
pub(crate) struct QuarantineGuard {
    pub(crate) reason: Arc<str>,
    _listed: Listed<EntityId, (Arc<str>, Timestamp)>,
}

/// A singleton's runs on one node. Exchanged between releases as JSON.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SingletonRuns {
    pub(crate) shard: ShardId,
    /// The cron expression, if the singleton runs a schedule.
    pub(crate) schedule: Option<String>,
    /// When the current run started.
    pub(crate) since: Option<Timestamp>,
    pub(crate) failures: u64,
}

impl Observed {
    pub(crate) fn quarantine(
        &self,
        entity: &EntityId,
        reason: &Arc<str>,
        now: Timestamp,
    ) -> Box<QuarantineGuard> {
        self.quarantines.fetch_add(1, Relaxed);
        let listed = self.quarantined.add(entity.clone(), (reason.clone(), now));
        Box::new(QuarantineGuard { reason: reason.clone(), _listed: listed })
    }
}
