//! The erased tenants of a shard, in which its owner creates no entities.
//!
//! Every shard's register has their tombstones, so the check needs no other node. The owner reads
//! them once in each epoch.

use std::collections::BTreeSet;

use duractor_journal::{
    EntityId, Journal, JournalError, ReplayRange, Term, erasure::erased_tenant,
};
use futures_util::TryStreamExt;
use tokio::sync::RwLock;

/// The digests of a shard's erased tenants.
#[derive(Default)]
pub(crate) struct ErasedTenants(RwLock<Known>);

#[derive(Default)]
struct Known {
    /// The epoch in which the register was read.
    epoch: Option<Term>,
    digests: BTreeSet<[u8; 32]>,
}

impl ErasedTenants {
    /// Adds a tombstone that this node has committed.
    pub(crate) async fn add(&self, digest: [u8; 32]) {
        self.0.write().await.digests.insert(digest);
    }

    /// Returns whether a register, whose shard this node owns in `epoch`, has a tenant's tombstone.
    pub(crate) async fn contains(
        &self,
        journal: &dyn Journal,
        (register, epoch): (impl FnOnce() -> EntityId, Option<Term>),
        digest: [u8; 32],
    ) -> Result<bool, JournalError> {
        let is_current = |known: &Known| epoch.is_some() && known.epoch == epoch;
        let known = self.0.read().await;
        if is_current(&known) {
            return Ok(known.digests.contains(&digest));
        }
        drop(known);
        let mut known = self.0.write().await;
        if !is_current(&known) {
            let mut digests = BTreeSet::new();
            let mut chunks = journal.replay(&register(), ReplayRange::ALL);
            while let Some(records) = chunks.try_next().await? {
                digests.extend(records.iter().filter_map(erased_tenant));
            }
            *known = Known { epoch, digests };
        }
        Ok(known.digests.contains(&digest))
    }
}
