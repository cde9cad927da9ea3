//! What a node keeps track of for operators: commands, quarantines, transactions and deletions.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use duractor_journal::{EntityId, Timestamp};

use crate::{
    entity::txn::TxId,
    runtime::{
        command_counters::CommandCounters, quarantine_log::QuarantineLog, readers::Readers,
        recent_commands::Sampler, watchdog::Watchdog,
    },
    support::listing::{Listed, Listing},
};

/// A node's tables and counters. Nothing here is stored.
#[derive(Default)]
pub(crate) struct Observed {
    pub(crate) counters: CommandCounters,
    pub(crate) recent: Sampler,
    pub(crate) watchdog: Arc<Watchdog>,
    pub(crate) quarantine_log: QuarantineLog,
    pub(crate) quarantined: Arc<Listing<EntityId, (Arc<str>, Timestamp)>>,
    /// The entities that wait for a transaction's decision, and since when this node knows it.
    pub(crate) prepared: Arc<Listing<EntityId, (TxId, Timestamp)>>,
    /// The number of times that an entity was quarantined.
    pub(crate) quarantines: AtomicU64,
    /// The number of deliveries that were abandoned.
    pub(crate) abandoned: AtomicU64,
    pub(crate) readers: Readers,
    /// The incomplete erasures in the shards that this node owns. They wait for the readers.
    pub(crate) pending_erasures: AtomicU64,
    /// The number of deletions of entities that were committed.
    pub(crate) deletions: AtomicU64,
    /// The uptime in milliseconds until which an export needs the events that snapshots replace.
    pub(crate) exporting_until: AtomicU64,
}

/// The quarantine of one entity, which is listed until this is dropped.
pub(crate) struct QuarantineGuard {
    pub(crate) reason: Arc<str>,
    _listed: Listed<EntityId, (Arc<str>, Timestamp)>,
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
