//! The node's connection to the archiver, which the `duractor-backup` crate implements.

use std::{sync::Arc, time::Duration};

use duractor_journal::{EntityId, ShardId, Timestamp, erasure::Erasure};
use futures_util::future::BoxFuture;

/// The calls from a node to its archiver.
pub trait BackupHooks: Send + Sync + 'static {
    /// Returns the values for the node's metrics.
    fn readings(&self) -> BackupReadings;

    /// Returns what keeps failing, if this node is the leader.
    fn problems(&self) -> Vec<String>;

    /// Archives the latest writes, within a time limit.
    fn before_shutdown(self: Arc<Self>) -> BoxFuture<'static, ()>;

    /// Archives every write that the node has, once it accepts no more commands and its cluster
    /// cannot go on without it. Returns the reason if that fails or takes longer than `limit`.
    fn finish(self: Arc<Self>, limit: Duration) -> BoxFuture<'static, Result<(), String>> {
        let _ = limit;
        Box::pin(async { Ok(()) })
    }

    /// Succeeds once no backup in the location restores these entities, and otherwise returns the
    /// reason. A site that does not archive applies the erasures itself. Call it on the owner of
    /// shard 0, and repeat it until it succeeds.
    fn erase(self: Arc<Self>, erasures: Vec<Erasure>) -> BoxFuture<'static, Result<(), String>> {
        drop(erasures);
        Box::pin(async { Ok(()) })
    }

    /// Returns whether the location has no object that was read from the log before a time.
    fn has_expired(self: Arc<Self>, before: Timestamp) -> BoxFuture<'static, Result<bool, String>>;
}

/// The values of the backup metrics.
#[derive(Debug, Clone, Copy)]
pub struct BackupReadings {
    /// The age of the newest restore point.
    pub age: Duration,
    /// The age of the newest full backup.
    pub full_age: Duration,
    /// The number of activities that keep failing.
    pub problems: u64,
    /// The bytes that this node has uploaded.
    pub uploaded_bytes: u64,
}

/// Returns the entity of shard 0 in which the archivers record their sessions.
#[must_use]
pub fn sessions_entity(initial_shards: u16) -> Option<EntityId> {
    let mut ids = (0u32..).map_while(|n| EntityId::new("duractor.backup", &n.to_string()).ok());
    ids.find(|id| id.shard(initial_shards) == ShardId(0))
}
