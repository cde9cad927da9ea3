//! The erased tenants of a shard, in which its owner creates no entities.
//!
//! Every shard's register has their tombstones, so the check needs no other node. The owner reads
//! them once in each epoch.

use std::collections::BTreeSet;

use duractor_journal::{
    EntityId, JournalError, ReplayRange, ShardId, Term,
    erasure::{erased_tenant, register_of, tenant_digest},
};
use futures_util::TryStreamExt;
use tokio::sync::RwLock;

use crate::{entity::system_state::is_reserved, runtime::node_context::NodeContext};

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
}

/// Returns whether a shard that this node owns has a tenant's tombstone.
pub(crate) async fn contains(
    shared: &NodeContext,
    shard: ShardId,
    digest: [u8; 32],
) -> Result<bool, JournalError> {
    let Some(owned) = shared.shard(shard) else { return Err(JournalError::Closed) };
    let epoch = owned.hold.epoch();
    let is_current = |known: &Known| epoch.is_some() && known.epoch == epoch;
    let known = owned.erased_tenants.0.read().await;
    if is_current(&known) {
        return Ok(known.digests.contains(&digest));
    }
    drop(known);
    let mut known = owned.erased_tenants.0.write().await;
    if !is_current(&known) {
        let mut digests = BTreeSet::new();
        let mut chunks = shared.journal.replay(&register_of(shard, &shared.map), ReplayRange::ALL);
        while let Some(records) = chunks.try_next().await? {
            digests.extend(records.iter().filter_map(erased_tenant));
        }
        *known = Known { epoch, digests };
    }
    Ok(known.digests.contains(&digest))
}

/// Returns whether an application's entity, whose shard this node owns, is in an erased tenant.
pub(crate) async fn has_entity(shared: &NodeContext, id: &EntityId) -> Result<bool, JournalError> {
    match id.tenant().filter(|_| !is_reserved(id.kind())) {
        Some(name) => Box::pin(contains(shared, shared.map.of(id), tenant_digest(name))).await,
        None => Ok(false),
    }
}
