//! The node's connection to the archiver, which the `duractor-backup` crate implements.

use std::{sync::Arc, time::Duration};

use duractor_journal::{EntityId, ShardId};
use futures_util::future::BoxFuture;

/// The calls from a node to its archiver.
pub trait BackupHooks: Send + Sync + 'static {
    /// Returns the values for the node's metrics.
    fn readings(&self) -> BackupReadings;

    /// Archives the latest writes, within a time limit.
    fn before_shutdown(self: Arc<Self>) -> BoxFuture<'static, ()>;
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
