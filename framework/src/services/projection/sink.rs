//! The trait that a read model's storage implements, and its inputs.

use std::{
    future::{Future, ready},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::SeqCst},
    },
};

use duractor_journal::{
    Env, Position, ShardId, ShardMap, SharedShardMap, Tenant,
    encryption::{KeyUsage, Keyring},
};
use parking_lot::Mutex;

use super::{api::Resume, files, tables::SinkTable};
use crate::{
    cluster::model::lineage::Lineage,
    entity::{erased_effect::BoxError, error::AskError, event_sourced::EventSourced},
    runtime::entity_ref::EntityRef,
    services::{query::change::Change, singleton::Singleton},
};

/// The destination of a projection. It applies changes to a read model, and usually stores each
/// shard's position atomically with them. The `duractor-sinks` crate has ready-made sinks.
///
/// One worker per shard calls these methods, one at a time, and different shards run concurrently.
/// Each [version](Worker::version) of a projection must have its own data and positions.
///
/// After an error or a panic in any method, the worker starts again with [`resume`](Self::resume).
/// If the shard is lost, a method's future is dropped at its next `await`.
pub trait Sink<V>: Send + Sync + 'static {
    /// Returns whether each node has its own copy of the read model. If so, every node runs a
    /// worker for every shard, and [`resume`](Self::resume) must return [`Resume::After`].
    /// Otherwise a worker runs on its shard's owner, which is the default.
    fn is_local(&self) -> bool {
        false
    }

    /// Claims the worker's shard and returns where to resume. It is called when the worker starts,
    /// after a failed batch, and after every 10 s without a batch.
    ///
    /// For exactly-once processing, store [`Worker::token`] unless a higher one is stored, which is
    /// an error, and return the stored position or [`Position::ZERO`]. Once this returns, no
    /// earlier call of [`apply`](Self::apply) may still commit. The default returns
    /// [`Resume::Recorded`], which gives at-least-once delivery.
    ///
    /// # Errors
    ///
    /// Fails if the read model is unreachable or a later worker has claimed the shard.
    fn resume(&self, worker: &Worker) -> impl Future<Output = Result<Resume, SinkError>> + Send {
        let _ = worker;
        ready(Ok(Resume::Recorded))
    }

    /// Applies a batch. For exactly-once processing, do the following in one transaction: fail
    /// unless the stored token is the worker's and the stored position is [`Batch::after`], apply
    /// the changes, and store [`Batch::through`].
    ///
    /// # Errors
    ///
    /// Returns [`SinkError::Rejected`] if one of the changes may be the cause, and otherwise
    /// [`SinkError::Unavailable`].
    fn apply(
        &self,
        batch: Batch<V>,
        worker: &Worker,
    ) -> impl Future<Output = Result<(), SinkError>> + Send;

    /// Makes the applied batches durable, if [`apply`](Self::apply) does not. It is called within
    /// a second of a batch, before the worker stops, and before the cluster relies on a position.
    /// The worker of a local sink continues with its other calls during the first kind.
    ///
    /// # Errors
    ///
    /// Fails if the batches may not be durable.
    fn flush(&self, worker: &Worker) -> impl Future<Output = Result<(), SinkError>> + Send {
        let _ = worker;
        ready(Ok(()))
    }

    /// Returns whether a local sink may be [flushed](Self::flush) up to 8 seconds after a batch, if
    /// its flushes take more than 100 ms. After an erasure, its flushes also keep the pause of
    /// `erasure.interval_ms`, so that erasures can share a rewrite. Defaults to `false`.
    fn allows_late_flush(&self) -> bool {
        false
    }

    /// Removes everything that this version has from the worker's shard, including its position.
    /// It is called after an operator's reset and in a new [lineage](Worker::lineage), before
    /// [`resume`](Self::resume), and possibly more than once. Defaults to doing nothing.
    ///
    /// # Errors
    ///
    /// Fails if the read model is unreachable or a later worker has claimed the shard.
    fn reset(&self, worker: &Worker) -> impl Future<Output = Result<(), SinkError>> + Send {
        let _ = worker;
        ready(Ok(()))
    }

    /// Atomically makes this version the one that readers see. The worker of shard 0 calls it once
    /// all shards have caught up, or at once if no version is active yet. It may be called again,
    /// and the previous version's workers stop afterwards. Defaults to doing nothing.
    ///
    /// # Errors
    ///
    /// Fails if the switch may not have happened. It is then retried.
    fn activate(&self, worker: &Worker) -> impl Future<Output = Result<(), SinkError>> + Send {
        let _ = worker;
        ready(Ok(()))
    }

    /// Returns the version that was last [activated](Self::activate) in the read model, or
    /// `Some(0)` if none was. It may be called before [`resume`](Self::resume). The default returns
    /// `None`, which suits only a sink that does not implement `activate`.
    ///
    /// # Errors
    ///
    /// Fails if the read model is unreachable.
    fn active_version(
        &self,
        worker: &Worker,
    ) -> impl Future<Output = Result<Option<u32>, SinkError>> + Send {
        let _ = worker;
        ready(Ok(None))
    }

    /// Releases files and connections. It is called when the node shuts down, after the workers
    /// have stopped. A sink may be registered again with another node afterwards.
    fn close(&self) -> impl Future<Output = ()> + Send {
        ready(())
    }

    /// Returns the files that a local sink encrypts with the [node's keys](Worker::keyring), for
    /// [`Node::encryption_status`](crate::Node::encryption_status). Defaults to none.
    fn key_usage(&self) -> Vec<KeyUsage> {
        Vec::new()
    }

    /// Returns the tables that operators can query on this node, if readers see this version.
    /// Defaults to none.
    fn tables(&self) -> Vec<Arc<dyn SinkTable>> {
        Vec::new()
    }
}

/// The reason that a [`Sink`] failed.
#[derive(Debug, thiserror::Error)]
pub enum SinkError {
    /// No change is at fault: the read model is unreachable, or the worker was fenced. The batch is
    /// retried, and no event is parked.
    #[error("{0}")]
    Unavailable(BoxError),
    /// One of the changes may be at fault, so the [failure policy](super::FailurePolicy) applies.
    #[error("{0}")]
    Rejected(BoxError),
}

impl SinkError {
    /// Creates [`SinkError::Unavailable`].
    pub fn unavailable(cause: impl Into<BoxError>) -> Self {
        Self::Unavailable(cause.into())
    }

    /// Creates [`SinkError::Rejected`].
    pub fn rejected(cause: impl Into<BoxError>) -> Self {
        Self::Rejected(cause.into())
    }
}

/// The next changes of a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Batch<V> {
    /// The shard that the changes come from. Positions of different shards are unrelated.
    pub shard: ShardId,
    /// The previous batch's `through`, or the position at which the worker resumed.
    pub after: Position,
    /// The projection's position after this batch. It is greater than `after`.
    pub through: Position,
    /// The changes, which are in order for each entity. Those that were parked have positions
    /// before `after`. Empty if the batch only advances the position.
    pub changes: Vec<Change<V>>,
}

impl<V> Batch<V> {
    /// Creates a batch, for example to pass on a part of another one.
    #[must_use]
    pub fn new(
        shard: ShardId,
        after: Position,
        through: Position,
        changes: Vec<Change<V>>,
    ) -> Self {
        Self { shard, after, through, changes }
    }
}

/// The context of one run of a projection's worker.
#[derive(Clone)]
pub struct Worker {
    pub(super) singleton: Singleton,
    pub(super) name: &'static str,
    pub(super) version: u32,
    pub(super) site: Arc<Site>,
    pub(super) caught_up_at: Arc<Mutex<Option<Position>>>,
    pub(super) is_incomplete: Arc<AtomicBool>,
    pub(super) resets: Arc<AtomicU32>,
}

/// What the workers of a node share.
pub(super) struct Site {
    pub(super) env: Env,
    pub(super) map: SharedShardMap,
    pub(super) data_dir: Arc<Path>,
    pub(super) keyring: Option<Keyring>,
    pub(super) storage_id: Option<u64>,
}

impl Worker {
    /// Returns the projection's name.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Returns the projection's version, which is at least 1.
    #[must_use]
    pub fn version(&self) -> u32 {
        self.version
    }

    /// Returns how often an operator has reset this version.
    pub(crate) fn resets(&self) -> u32 {
        self.resets.load(SeqCst)
    }

    /// Returns the shard whose events the worker projects.
    #[must_use]
    pub fn shard(&self) -> ShardId {
        self.singleton.shard()
    }

    /// Returns the number of shards, which each split increases.
    #[must_use]
    pub fn shards(&self) -> u16 {
        self.site.map.count()
    }

    /// Returns the current mapping from entities to shards.
    ///
    /// After a split, the new shard's worker continues with entities whose earlier events the
    /// parent's worker has applied. A sink that partitions its rows must therefore do so by the
    /// shard's [root](ShardMap::root). A parent is always [reset](Sink::reset) before its children.
    #[must_use]
    pub fn shard_map(&self) -> ShardMap {
        self.site.map.get()
    }

    /// Returns the [fencing token](Singleton::token), which is below 2^63. For a local sink, it
    /// increases only within one run of the node, so it must not be stored.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.singleton.token()
    }

    /// Returns the lineage of the cluster's data.
    #[must_use]
    pub fn lineage(&self) -> Lineage {
        self.singleton.lineage()
    }

    /// Returns the node's clock, disk and other injected dependencies.
    #[must_use]
    pub fn env(&self) -> &Env {
        &self.site.env
    }

    /// Returns the node's data directory.
    #[must_use]
    pub fn data_dir(&self) -> &Path {
        &self.site.data_dir
    }

    /// Returns the directory for the files of a local sink, which the sink must create. Name them
    /// `vVERSION.ENDING`. An erasure removes those of versions that are no longer registered,
    /// except for the endings `active` and `lock`.
    #[must_use]
    pub fn local_dir(&self) -> PathBuf {
        files::dir_of(self.data_dir(), self.name)
    }

    /// Returns the [id](duractor_journal::Parts::storage_id) of the node's journal. A local sink
    /// can store it to recognize a file from another node or cluster.
    #[must_use]
    pub fn storage_id(&self) -> Option<u64> {
        self.site.storage_id
    }

    /// Returns `None` until the worker has caught up with its shard, and then a position from which
    /// on the read model is no longer being built. Clones of the worker see later changes.
    #[must_use]
    pub fn caught_up_at(&self) -> Option<Position> {
        *self.caught_up_at.lock()
    }

    pub(super) fn set_caught_up_at(&self, position: Position) {
        *self.caught_up_at.lock() = Some(position);
    }

    /// Returns whether the read model lacks deleted events, and its projection does not
    /// [allow](super::ProjectionSpec::allow_missed_events) that. A sink should then refuse reads.
    /// This is known before the worker's first batch, and clones of the worker see later changes.
    #[must_use]
    pub fn is_incomplete(&self) -> bool {
        self.is_incomplete.load(SeqCst)
    }

    /// Returns the node's keys, if its data is encrypted.
    #[must_use]
    pub fn keyring(&self) -> Option<&Keyring> {
        self.site.keyring.as_ref()
    }

    /// Returns a reference to an entity, like [`Node::entity`](crate::Node::entity).
    ///
    /// # Errors
    ///
    /// Fails like [`Singleton::entity`].
    pub fn entity<E: EventSourced>(&self, key: &str) -> Result<EntityRef<E>, AskError> {
        self.singleton.entity(key)
    }

    /// Returns a reference to a tenant's entity, such as [that of a change](Change::tenant).
    ///
    /// # Errors
    ///
    /// Fails like [`Singleton::entity`].
    pub fn entity_in<E: EventSourced>(
        &self,
        tenant: &Tenant,
        key: &str,
    ) -> Result<EntityRef<E>, AskError> {
        self.singleton.entity_in(tenant, key)
    }
}
