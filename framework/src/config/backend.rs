//! The traits of a backend that stores the data of all nodes in one database.
//!
//! `duractor-postgres` is such a backend. To write another, implement [`Backend`] and [`Leases`],
//! and a [`Journal`] and a [`SnapshotStore`] that pass their contract suites. The framework adds
//! membership, routing, handoffs and rebalancing.
//!
//! The framework takes ownership only from [`Leases`], which has no defaults for that. It never
//! calls the journal's `ownerships`, `barrier`, `confirm`, `is_confirmed` or `has_lease`, whose
//! defaults assume a single node.

use std::{sync::Arc, time::Duration};

use duractor_journal::{
    EntityId, Env, Journal, JournalError, Limits, Member, Position, ShardId, ShardMap, Term,
    encryption::Keyring,
};
use duractor_snapshot::SnapshotStore;
use futures_util::{
    future::{self, BoxFuture},
    stream::BoxStream,
};

use super::admin::Secret;

/// A kind of database that `journal.url` can name. Register it with
/// [`NodeBuilder::backend`](crate::NodeBuilder::backend).
pub trait Backend: Send + Sync + 'static {
    /// Opens a cluster's storage, and creates it if it does not exist. Several nodes may do so at
    /// the same time. The node owns no shard until it [joins](Leases::join).
    fn open(
        &self,
        settings: BackendSettings,
        env: Env,
    ) -> BoxFuture<'static, Result<SharedStorage, JournalError>>;

    /// Returns whether the storage is encrypted with [`BackendSettings::keyring`]. Otherwise a node
    /// with keys starts only with `journal.allow_plaintext`. Defaults to `false`.
    fn can_encrypt(&self) -> bool {
        false
    }

    /// Returns what the storage holds, without creating a cluster in it. The default fails.
    fn contents(
        &self,
        settings: BackendSettings,
        env: Env,
    ) -> BoxFuture<'static, Result<StorageContents, JournalError>> {
        drop((settings, env));
        cannot_restore()
    }

    /// Begins a restore into storage without a cluster, or resumes an unfinished one of the same
    /// source. No node may [open](Self::open) the storage until it is finished. The default fails.
    fn restore(
        &self,
        settings: BackendSettings,
        env: Env,
        restore: NewRestore,
    ) -> BoxFuture<'static, Result<Box<dyn Restoring>, JournalError>> {
        drop((settings, env, restore));
        cannot_restore()
    }
}

fn cannot_restore<T: Send + 'static>() -> BoxFuture<'static, Result<T, JournalError>> {
    let reason = "its backend cannot restore a backup".into();
    Box::pin(future::err(JournalError::Incompatible { path: "journal.url".into(), reason }))
}

/// What a backend's storage holds.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum StorageContents {
    /// No cluster.
    Nothing,
    /// A restore that a process is writing.
    RunningRestore,
    /// An interrupted restore of this source.
    UnfinishedRestore(String),
    /// A cluster.
    Data,
}

/// The beginning of a restore. See [`Backend::restore`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct NewRestore {
    /// Identifies the restore point.
    pub source: String,
    /// The shards, whose splits precede all positions.
    pub map: ShardMap,
    /// The number of the new lineage. Every shard's terms must begin above it, and its log indexes
    /// above 65,536 times it.
    pub lineage: u64,
}

/// Storage that is being restored. Shutting its journal down leaves the restore unfinished.
pub trait Restoring: Send + Sync + 'static {
    /// Returns the stores. This process owns all shards.
    fn storage(&self) -> &SharedStorage;

    /// Returns the number of the lineage, which a resumed restore keeps.
    fn lineage(&self) -> u64;

    /// Returns the progress that was stored when the restore was resumed, or 0.
    fn progress(&self) -> u64;

    /// Durably stores the progress.
    fn set_progress(&self, progress: u64) -> BoxFuture<'_, Result<(), JournalError>>;

    /// Lets nodes open the storage.
    fn finish(&self) -> BoxFuture<'_, Result<(), JournalError>>;
}

/// The part of a node's configuration that a backend uses. See
/// [`Config::backend_settings`](crate::config::Config::backend_settings).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct BackendSettings {
    /// The database's address.
    pub url: Secret,
    /// The namespace of the cluster's tables.
    pub schema: String,
    /// The cluster's name. Storage that has another name must be rejected.
    pub cluster: String,
    /// The number of shards in new storage.
    pub shards: u16,
    /// The limits on a batch.
    pub limits: Limits,
    /// How long a node owns its shards after it last renewed their leases.
    pub lease: Duration,
    /// The interval at which a node looks for the changes of other nodes.
    pub poll: Duration,
    /// Whether the database also notifies the nodes of changes.
    pub notify: bool,
    /// The most connections that a node opens for reads and snapshots.
    pub connections: usize,
    /// The time limit of one request to the database.
    pub timeout: Duration,
    /// The node's master keys, if it has loaded any.
    pub keyring: Option<Keyring>,
    /// Whether unencrypted storage stays so although the node has keys.
    pub allow_plaintext: bool,
}

/// One node's handles to the storage of its cluster.
#[derive(Clone)]
pub struct SharedStorage {
    /// A random number that was stored when the storage was created.
    pub cluster_id: u64,
    /// The events. Every read, including [`Journal::end`], sees all earlier commits of all nodes.
    /// A write commits only if this node holds the shard's lease, which the database checks in the
    /// same transaction. Shutting the journal down releases the leases.
    pub journal: Arc<dyn Journal>,
    /// The snapshots, which every node can read.
    pub snapshots: Arc<dyn SnapshotStore>,
    /// The ownership of the shards.
    pub leases: Arc<dyn Leases>,
}

/// The ownership of shards, which the database decides.
///
/// A node that has joined renews its leases in the background, and takes over expired ones.
pub trait Leases: Send + Sync + 'static {
    /// Registers this process as `me`. Waits for an earlier process with the same node number to
    /// expire, and fails if that one keeps running.
    fn join(&self, me: Member, address: String) -> BoxFuture<'static, Result<(), JournalError>>;

    /// Returns the nodes that renew their registration, including this one.
    ///
    /// # Errors
    ///
    /// Returns the cause if this node's own registration has expired.
    fn nodes(&self) -> Result<Vec<LiveNode>, JournalError>;

    /// Returns the last known lease of a shard. It names this node only while no other node can
    /// have taken the shard.
    fn lease(&self, shard: ShardId) -> Lease;

    /// Returns a stream that yields after the nodes, or the owner or term of a lease, have changed.
    /// It ends when the journal stops.
    fn changes(&self) -> BoxStream<'static, ()>;

    /// Confirms that, at some moment after the call, this node held the lease and `epoch` was the
    /// shard's writer epoch.
    fn confirm(&self, shard: ShardId, epoch: Term) -> BoxFuture<'static, Result<(), JournalError>>;

    /// Gives a lease of this node to another live node.
    fn transfer(&self, shard: ShardId, to: Member) -> BoxFuture<'static, Result<(), JournalError>>;

    /// Sets whether this node takes over expired leases. Initially it is a last resort.
    fn set_candidacy(&self, candidacy: Candidacy);

    /// Returns whether [`split`](Self::split) is implemented. Defaults to `false`.
    fn can_split(&self) -> bool {
        false
    }

    /// Splits a shard of this node like [`LogJournal::split`](duractor_journal::LogJournal::split).
    ///
    /// Every node's [`Journal::shard_map`] must follow by itself, and have the split before a read
    /// on that node shows a later commit of either shard.
    fn split(
        &self,
        shard: ShardId,
        epoch: Term,
        pinned: Vec<EntityId>,
    ) -> BoxFuture<'static, Result<ShardMap, JournalError>> {
        drop((epoch, pinned));
        let reason = "this backend cannot split shards".into();
        Box::pin(future::err(JournalError::Unavailable { shard, reason }))
    }
}

/// The ownership of one shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lease {
    /// The owner, or `None` if the lease has expired or the owner is unknown.
    pub owner: Option<Member>,
    /// A number that is at least 1 while there is an owner, and rises with each new lease.
    pub term: Term,
    /// The last known end of the shard.
    pub end: Position,
}

/// A node that is registered in the database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LiveNode {
    /// The node's id.
    pub member: Member,
    /// The address at which other nodes reach it.
    pub address: String,
    /// Whether its candidacy is [`Candidacy::Preferred`].
    pub is_preferred: bool,
}

/// Whether a node takes over expired leases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Candidacy {
    /// The node takes its share.
    Preferred,
    /// The node takes leases only if no node is preferred. It may be starting, drained or stopping.
    LastResort,
    /// The node was removed from the cluster, and lets its registration and leases expire.
    Withdrawn,
}
