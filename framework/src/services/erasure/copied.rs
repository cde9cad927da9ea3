//! Repeating the erasures of another site, which this one then completes on its own, and telling
//! that site how far they have come.

use duractor_journal::{
    EntityId, EventRecord, Seq, ShardId,
    erasure::{Erasure, erased_tenant},
};
use serde::{Deserialize, Serialize};

use super::{
    model::ErasureStage,
    register::{self, IS_NOTICE, NO_TRANSACTIONS, Step},
    request::batches,
    service::Erasures,
};
use crate::{
    cluster::model::site::{INBOX_PREFIX, SITE_KIND},
    entity::error::AskError,
    runtime::wakeups::entity_in,
};

/// The number of entities that are listed at a time.
const PAGE: usize = 4096;
/// The flag of a copied erasure whose digest is that of a tenant.
const IS_TENANT: u8 = 128;

/// An erasure that another site has committed.
#[derive(Serialize, Deserialize)]
pub(crate) struct CopiedErasure {
    pub(crate) erasure: Erasure,
    flags: u8,
    kind: String,
    /// The entity, if its notice has arrived too.
    pub(crate) entity: Option<EntityId>,
}

impl CopiedErasure {
    /// Returns the erasure of an application entity that a record commits.
    pub(crate) fn of(record: &EventRecord) -> Option<Self> {
        let erasure = Erasure::recorded_by(record, 1)?;
        let (flags, kind) = register::details(&record.event);
        let copied = Self { erasure, flags: flags & NO_TRANSACTIONS, kind, entity: None };
        (flags & IS_NOTICE == 0).then_some(copied)
    }

    /// Returns the tenant's tombstone that a record commits, for one of this site's shards.
    pub(crate) fn of_tenant(record: &EventRecord, shard: ShardId) -> Option<Self> {
        let erasure = Erasure { shard, digest: erased_tenant(record)? };
        Some(Self { erasure, flags: IS_TENANT, kind: String::new(), entity: None })
    }

    /// Returns the hash that determines the erasure's shard. A tombstone is for every shard.
    pub(crate) fn hash64(&self) -> Option<u64> {
        (self.flags != IS_TENANT).then(|| self.erasure.hash64())
    }
}

impl Erasures {
    /// Commits an erasure in a shard that this node owns, unless it is recorded there.
    pub(crate) async fn copy(&self, shard: ShardId, copied: CopiedErasure) -> Result<(), AskError> {
        let CopiedErasure { erasure, flags, kind, mut entity } = copied;
        if flags == IS_TENANT {
            return self.add_tombstone(shard, erasure.digest).await;
        }
        let register = self.register(shard).await?;
        if register.erased.contains_key(&erasure.digest) {
            return Ok(());
        }
        if entity.is_none() && self.shared.observed.readers.follows(&kind) {
            entity = self.find(shard, erasure).await?;
        }
        let batches = match entity {
            Some(entity) => batches(self, &register, (shard, &entity), flags)?,
            None => {
                vec![self.batch(shard, &register, vec![register::erased(erasure, flags, &kind)])?]
            }
        };
        let appended = self.shared.journal.append_all(batches).await;
        self.changed.notify_one();
        appended.map(drop).map_err(AskError::journal)
    }

    /// Returns why the nodes may still have one of these entities of a shard that this node owns.
    /// With `commit`, first commits the erasures that are missing.
    pub(crate) async fn unpurged(
        &self,
        shard: ShardId,
        erasures: Vec<(Erasure, String)>,
        commit: bool,
    ) -> Result<Option<String>, AskError> {
        let mut reason = None;
        for (Erasure { digest, .. }, kind) in erasures {
            let erasure = Erasure { shard, digest };
            if self.map().of_hash(erasure.hash64()) != shard {
                return Err(AskError::unavailable(shard, "it was split"));
            }
            if commit {
                self.copy(shard, CopiedErasure { erasure, flags: 0, kind, entity: None }).await?;
            }
            let status = self.status(&*self.register(shard).await?, erasure);
            reason = reason.or_else(|| match status {
                None => Some("it has not received the erasure".to_owned()),
                Some(status) if status.stage == ErasureStage::Preparing => {
                    Some(status.waiting_for.unwrap_or_else(|| "it is preparing".to_owned()))
                }
                Some(status) => {
                    let first = status.pending_nodes.first();
                    first.map(|it| format!("node {}: {}", it.node, it.reason))
                }
            });
        }
        Ok(reason)
    }

    /// Searches a shard for the entity of an erasure, whose key the read models need.
    async fn find(&self, shard: ShardId, erasure: Erasure) -> Result<Option<EntityId>, AskError> {
        let mut after = None;
        let hash = erasure.hash64();
        loop {
            let page = self.shared.journal.entities(shard, after.as_ref(), PAGE).await;
            let mut page = page.map_err(AskError::journal)?;
            let found = page.iter().find(|it| it.hash64() == hash && Erasure::of(it, 1) == erasure);
            if found.is_some() || page.get(PAGE - 1).is_none_or(|last| last.hash64() > hash) {
                return Ok(found.cloned());
            }
            after = page.pop();
        }
    }

    /// Has every node purge the frames that were deleted from the site's inbox, unless that is
    /// recorded. Only erasures call this, because a purge also removes kept objects of the tier.
    pub(crate) async fn purge_inbox(&self) -> Result<(), AskError> {
        let inbox = entity_in(SITE_KIND, INBOX_PREFIX, ShardId(0), &self.map())?;
        let to = self.shared.journal.head(&inbox).await.map_err(AskError::journal)?.deleted_to;
        // A restore keeps the register, but the inbox begins again.
        if to == Seq::ZERO || to == self.register(ShardId(0)).await?.trimmed_to(&inbox) {
            return Ok(());
        }
        self.purge_deleted(inbox, to).await
    }

    /// Has every node purge an entity's deleted events up to `to`.
    pub(crate) async fn purge_deleted(&self, entity: EntityId, to: Seq) -> Result<(), AskError> {
        let shard = self.shared.map.of(&entity);
        let event = Step::Trimmed { entity, to }.to_event().map_err(AskError::Codec)?;
        self.append(shard, vec![event]).await
    }
}
