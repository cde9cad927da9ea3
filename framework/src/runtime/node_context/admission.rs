//! The hook through which a service restricts what a node may do with the shards that it owns.

use duractor_journal::{JournalError, ShardId};
use futures_util::future::BoxFuture;

use super::NodeContext;
use crate::{
    cluster::model::lineage::Lineage,
    entity::{error::AskError, multi_site::stamp::Replica, settings::EntitySettings},
};

/// The cluster's role. A passive cluster owns its shards, but another cluster decides their data.
pub(crate) trait Admission: Send + Sync {
    /// Returns whether the cluster is active, and so runs wakeups, singletons and a leader.
    fn is_active(&self) -> bool;

    /// Returns whether the role can change.
    fn can_change(&self) -> bool;

    /// Checks that the cluster is active.
    fn check_active(&self, shard: ShardId) -> Result<(), AskError>;

    /// Checks that the node knows whether an entity of this kind may run. Until then, commands are
    /// queued. Once this has succeeded it always does, and the shards' waiters are woken.
    fn check_decided(&self, kind: &str, shard: ShardId) -> Result<(), AskError>;

    /// Checks that an entity of this kind may run. With `retry`, the error makes the sender retry,
    /// because the role may be changing. Every command calls this, so it takes no lock while the
    /// cluster is active.
    fn check_entity(
        &self,
        kind: &str,
        settings: &EntitySettings,
        shard: ShardId,
        retry: bool,
    ) -> Result<(), AskError>;

    /// Learns the role for a shard that this node has just claimed, before the shard is served.
    fn after_claim<'a>(
        &self,
        shared: &'a NodeContext,
        shard: ShardId,
    ) -> BoxFuture<'a, Result<(), JournalError>>;

    /// Returns the current lineage and the offset of its tokens, given that of the writer epochs.
    fn lineage(&self, base: Lineage) -> (Lineage, u64);

    /// Returns this cluster as one of an entity's writers. A cluster that has lost events has
    /// another id, so it never uses their numbers again.
    fn replica(&self, base: Lineage) -> Replica;
}
