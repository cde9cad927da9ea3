//! Reading the cluster's role among its sites, and making a change of it take effect.
//!
//! An owner reads the role after it has claimed a shard, and claims the shard again when the role
//! changes. Each writer epoch therefore has one role, and the journal fences the previous one.

use std::{sync::atomic::Ordering::SeqCst, time::Duration};

use duractor_journal::{EntityId, InvalidId, JournalError, ReplayRange, Seq, ShardId, ShardMap};
use futures_util::TryStreamExt;
use tokio::time::sleep;

use crate::{
    cluster::model::site::{INBOX_PREFIX, ROLE_PREFIX, SITE_KIND, SiteRole},
    entity::error::has_stopped,
    runtime::{
        node_context::{NodeContext, OwnershipMessage},
        wakeups::entity_in,
    },
};

const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The streams that a site keeps in shard 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SiteStream {
    /// The site's records.
    Role,
    /// The changes that a standby has received.
    Inbox,
    /// How far it has received and applied them.
    Progress,
    /// How far the site has merged the multi-site entities of the others.
    Merged,
}

impl SiteStream {
    pub(crate) const ALL: [Self; 4] = [Self::Role, Self::Inbox, Self::Progress, Self::Merged];

    /// Returns the stream's id. Splits pin it, so it never changes.
    pub(crate) fn entity(self, map: &ShardMap) -> Result<EntityId, InvalidId> {
        let prefix = match self {
            Self::Role => ROLE_PREFIX,
            Self::Inbox => INBOX_PREFIX,
            Self::Progress => "progress@",
            Self::Merged => "merged@",
        };
        entity_in(SITE_KIND, prefix, ShardId(0), map)
    }
}

/// Returns the entity in shard 0 that records this site's last promotion. Unlike the streams, it is
/// part of the backups.
pub(crate) fn promotion_entity(map: &ShardMap) -> Result<EntityId, InvalidId> {
    entity_in("duractor.promotion", "", ShardId(0), map)
}

/// Lets the node act in its role.
pub(crate) fn end_asking(shared: &NodeContext) {
    shared.site().end_asking();
    for owned in shared.map.get().shards().filter_map(|shard| shared.shard(shard)) {
        owned.hold.wake();
    }
}

/// Reads the role from this node's replica or mirror, and ends the epochs that began under another.
pub(crate) async fn refresh(shared: &NodeContext) -> Result<(), JournalError> {
    let unreadable = |reason| JournalError::Incompatible { path: SITE_KIND.into(), reason };
    let entity = SiteStream::Role.entity(&shared.map.get());
    let entity = entity.map_err(|error| unreadable(error.to_string()))?;
    let newer = ReplayRange::from(shared.site().version().next());
    let records = shared.system_streams().replay(&entity, newer);
    if let Some(last) = records.try_concat().await?.pop() {
        let record = serde_json::from_slice(&last.event.payload);
        let record = record.map_err(|error| unreadable(error.to_string()))?;
        let readers = &shared.observed.readers;
        shared
            .site()
            .update(last.seq, record, || readers.set_only_local(!shared.site().is_primary()));
    }
    let version = version_in_effect(shared);
    for owned in shared.map.get().shards().filter_map(|shard| shared.shard(shard)) {
        if let Some(epoch) = owned.hold.epoch()
            && shared.site().claimed_version(owned.hold.shard()).load(SeqCst) < version
            && let Some(term) = owned.hold.reclaim(epoch)
        {
            let shard = owned.hold.shard();
            shared.notify_watcher(OwnershipMessage::Fenced { shard, term, epoch });
        }
    }
    Ok(())
}

/// Returns the version that every epoch must have. A primary's first record changes nothing.
pub(crate) fn version_in_effect(shared: &NodeContext) -> u64 {
    match shared.site().record() {
        Some((Seq(1), record)) if record.role == SiteRole::Primary => 0,
        record => record.map_or(0, |(version, _)| version.0),
    }
}

/// Like [`refresh`], but also sees a change that the local replica has not applied yet.
pub(crate) async fn read(shared: &NodeContext) -> Result<(), JournalError> {
    shared.system_streams().catch_up().await?;
    refresh(shared).await
}

/// Reads the role for a shard that this node has just claimed. Retries until the journal stops.
pub(crate) async fn after_claim(shared: &NodeContext, shard: ShardId) -> Result<(), JournalError> {
    if !shared.site().is_enabled() && shared.router.is_some() {
        // A node that lacks the settings must still respect the role.
        let _ = refresh(shared).await;
    }
    if !shared.site().is_enabled() {
        return Ok(());
    }
    while let Err(error) = read(shared).await {
        if has_stopped(&error) {
            return Err(error);
        }
        tracing::debug!(shard = shard.0, %error, "cannot read the site's role; will retry");
        sleep(RETRY_DELAY).await;
    }
    shared.site().claimed_version(shard).store(shared.site().version().0, SeqCst);
    Ok(())
}
